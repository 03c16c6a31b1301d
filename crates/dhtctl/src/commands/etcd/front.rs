//! `etcd`: runs a front until it is stopped.

use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::waiting;
use clap::Args;
use daemon::logging::LogFormat;
use daemon::{Exit, Failure, input};
use etcd_front::{Config, Front, MEMORY_BYTES_MIN, Name, Port};
use std::path::PathBuf;
use tls::CertificateFiles;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "A front has no disk. Run two or more for each namespace, and give clients the addresses of all. A namespace that \
    doesn't exist is created.\n\n\
    In a cluster with users, the front needs the permissions operate and read,write,watch:_etcd/. docs/etcd.md has recipes for \
    Kubernetes and Patroni."
)]
pub(crate) struct EtcdFlags {
    /// Where to serve gRPC and JSON.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2379", value_parser = input::address)]
    listen: String,
    /// The namespaces to serve. Each needs a port of its own; without one, it has that of --listen.
    #[arg(long, value_name = "NAME[=PORT],…", value_delimiter = ',', default_value = "default", value_parser = name_and_port)]
    namespace: Vec<(Name, Option<u16>)>,
    /// Where clients reach this front, and then the other fronts. The member list shows them. [default: the address that the
    /// client has used]
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', value_parser = host)]
    advertise: Vec<String>,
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

fn ports(listen: &str, namespaces: Vec<(Name, Option<u16>)>) -> Result<Vec<Port>, Failure> {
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
    let config = Config {
        ports: ports(&flags.listen, flags.namespace)?,
        advertise: flags.advertise,
        tls: CertificateFiles { own: flags.cert_file.zip(flags.key_file), authority: flags.trusted_ca_file },
        is_insecure: flags.insecure,
        memory_bytes: flags.memory,
    };
    let (front, mut signal) = (Front::bind(config).await?, Ok(()));
    front
        .serve(leaders, async { signal = daemon::shutdown::requested(flags.exit_with_parent).await.map(drop) })
        .await?;
    signal.map_err(|error| {
        Failure::unavailable(format!("can't catch signals: {error}; check the limits of your account"))
    })?;
    Ok(Exit::Done)
}
