//! `etcd`: runs a front until it is stopped.

use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::waiting;
use clap::Args;
use daemon::logging::LogFormat;
use daemon::{Exit, Failure, input};
use etcd_front::{Config, Front, MEMORY_BYTES_MIN, Name, Port, Tenants};
use std::path::PathBuf;
use std::time::Duration;
use tls::CertificateFiles;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "A front has no disk. Run two or more for each namespace, and give clients the addresses of all. A namespace that \
    has a port and doesn't exist is created. With --tenants, a front serves each namespace that has credentials: see \
    docs/operate/tenants.md.\n\n\
    In a cluster with users, the front needs the permissions operate and read,write,watch:_etcd/. docs/build/etcd.md has recipes for \
    Kubernetes and Patroni."
)]
pub(crate) struct EtcdFlags {
    /// Where to serve gRPC and JSON for --namespace. [default without --tenants: 127.0.0.1:2379]
    #[arg(long, value_name = "HOST:PORT", value_parser = input::listen_address)]
    listen: Option<String>,
    /// The namespaces to serve. Each needs a port of its own; without one, it has that of --listen. [default without --tenants:
    /// default]
    #[arg(long, value_name = "NAME[=PORT],…", value_delimiter = ',', value_parser = name_and_port)]
    namespace: Vec<(Name, Option<u16>)>,
    /// Serve all tenants on this encrypted port. The client's certificate chooses the namespace.
    #[arg(long, value_name = "HOST:PORT", value_parser = input::listen_address)]
    tenants: Option<String>,
    /// As --advertise, for the port of --tenants. [default: --advertise]
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', value_parser = host, requires = "tenants")]
    advertise_tenants: Vec<String>,
    /// Let go of a tenant's namespace when it has had no client for this long.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = daemon::settings::duration)]
    unload_after: Duration,
    /// Serve /metrics of all namespaces, /livez and /readyz here, unencrypted. Keep tenants away from it.
    #[arg(long, value_name = "HOST:PORT", value_parser = input::listen_address)]
    metrics: Option<String>,
    /// Where clients reach this front, and then the other fronts. The member list shows them. [default: the address that the
    /// client has used]
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', value_parser = host)]
    advertise: Vec<String>,
    /// More names for the certificate that the front issues itself for --tenants.
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', value_parser = host, env = "DHT_CERTIFICATE_HOSTS")]
    certificate_hosts: Vec<String>,
    /// The address of this front in `dhtctl status`, if all fronts advertise the same. [default: the first of --advertise]
    #[arg(long, value_name = "HOST:PORT", value_parser = input::address, env = "DHT_STATUS_ADDRESS")]
    status_address: Option<String>,
    /// Encrypt with this certificate (PEM). It is read again when it changes.
    #[arg(long, value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// The private key of --cert-file.
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// Accept client certificates from these authorities. A certificate's common name is the user.
    #[arg(long, value_name = "FILE", requires = "cert_file")]
    trusted_ca_file: Option<PathBuf>,
    /// Don't encrypt, even if other machines can reach the ports. For networks that encrypt by themselves.
    #[arg(long, conflicts_with = "cert_file")]
    insecure: bool,
    /// Memory for the whole process. A namespace that doesn't fit takes no new values, or is not served. [default: what the
    /// quotas need]
    #[arg(long, value_name = "SIZE", value_parser = memory_bytes)]
    memory: Option<u64>,
    /// What to log, for example info or debug. [default: RUST_LOG, or info]
    #[arg(long, value_name = "FILTER")]
    log: Option<String>,
    /// Format of the log lines.
    #[arg(long, value_enum, default_value_t)]
    log_format: LogFormat,
    /// Exit when standard input closes.
    #[arg(long, hide = true)]
    exit_with_parent: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn name_and_port(text: &str) -> Result<(Name, Option<u16>), String> {
    let Some((name, port)) = text.split_once('=') else { return Ok((text.trim().parse()?, None)) };
    let port = port.trim().parse().ok().filter(|port| *port > 0).ok_or("write it as NAME or NAME=PORT")?;
    Ok((name.trim().parse()?, Some(port)))
}

fn memory_bytes(text: &str) -> Result<u64, String> {
    match daemon::settings::size_bytes(text)? {
        ..MEMORY_BYTES_MIN => Err(format!("a front needs at least {}MiB", MEMORY_BYTES_MIN >> 20)),
        bytes => Ok(bytes),
    }
}

/// People who know etcd write a URL here.
fn host(text: &str) -> Result<String, String> {
    let host = text.trim().rsplit("://").next().unwrap_or_default().trim_end_matches('/');
    if host.is_empty() { Err("write it as HOST or HOST:PORT".to_owned()) } else { Ok(host.to_owned()) }
}

fn ports(flags: &EtcdFlags) -> Result<Vec<Port>, Failure> {
    let (listen, namespaces) = match (flags.listen.as_deref(), flags.namespace.clone()) {
        (None, named) if flags.tenants.is_some() && named.is_empty() => return Ok(Vec::new()),
        (listen, named) if flags.tenants.is_some() && (listen.is_none() || named.is_empty()) => {
            return Err(Failure::usage(
                "with --tenants, --listen and --namespace have no defaults; give both or neither",
            ));
        }
        (listen, named) if named.is_empty() => (listen, vec![name_and_port("default").map_err(Failure::bug)?]),
        given => given,
    };
    let listen = listen.unwrap_or("127.0.0.1:2379");
    let (host, _) = listen.rsplit_once(':').unwrap_or_default();
    let mut ports: Vec<Port> = Vec::new();
    for (namespace, port) in namespaces {
        let address = port.map_or_else(|| listen.to_owned(), |port| format!("{host}:{port}"));
        if let Some(other) = ports.iter().find(|other| other.address == address) {
            let first = &other.namespace;
            let why = format!("{first} and {namespace} can't share {address}; write --namespace {namespace}=PORT");
            return Err(Failure::usage(why));
        }
        ports.push(Port { namespace, address });
    }
    Ok(ports)
}

pub(crate) async fn run(globals: &GlobalFlags, flags: EtcdFlags) -> Result<Exit, Failure> {
    waiting::end();
    daemon::logging::init(flags.log.as_deref(), flags.log_format)?;
    let leaders = globals.leaders(&flags.cluster)?;
    let ports = ports(&flags)?;
    // The ports in --advertise are those of --listen, if there is one.
    let without_port = |entry: &String| match entry.rsplit_once(':') {
        Some((host, port)) if !ports.is_empty() && port.parse::<u16>().is_ok() => host.to_owned(),
        _ => entry.clone(),
    };
    let advertise = match flags.advertise_tenants {
        given if given.is_empty() => flags.advertise.iter().map(without_port).collect(),
        given => given,
    };
    let (certificate_hosts, unload_after) = (flags.certificate_hosts, flags.unload_after);
    let config = Config {
        ports,
        tenants: flags.tenants.map(|address| Tenants { address, advertise, certificate_hosts, unload_after }),
        status_address: flags.status_address,
        metrics: flags.metrics,
        advertise: flags.advertise,
        tls: CertificateFiles { own: flags.cert_file.zip(flags.key_file), authority: flags.trusted_ca_file },
        is_insecure: flags.insecure,
        memory_bytes: flags.memory,
    };
    let front = Front::bind(config).await?;
    let mut signal = Ok(());
    let stop = async { signal = daemon::shutdown::requested(flags.exit_with_parent).await.map(drop) };
    front.serve(leaders, Box::pin(stop)).await?;
    signal.map_err(|error| {
        Failure::unavailable(format!("can't catch signals: {error}; check the limits of your account"))
    })?;
    Ok(Exit::Done)
}
