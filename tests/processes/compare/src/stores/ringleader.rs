//! Ringleader: a playground of three viewleaders and three storage nodes.

use super::Cluster;
use super::server::Server;
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// How the clients reach the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Access {
    Plain,
    /// All connections are encrypted, also those between servers.
    Encrypted,
    /// Through the first node's Redis port. `load` is `compare-load`.
    RedisPort {
        load: PathBuf,
    },
    /// Through two etcd fronts.
    EtcdPort {
        load: PathBuf,
    },
}

pub(super) fn start(dhtctl: &Path, access: &Access, flags: &[&str], data: tempfile::TempDir) -> Result<Cluster> {
    let process = Command::new(dhtctl)
        .args(["playground", "--data-dir"])
        .arg(data.path())
        .args((*access == Access::Encrypted).then_some("--secure"))
        .args(matches!(access, Access::EtcdPort { .. }).then_some("--etcd"))
        .args(flags)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("can't start {}", dhtctl.display()))?;
    // From here on, an error ends the process.
    let mut playground = Server { process, has_children: true };
    let mut output = BufReader::new(playground.process.stdout.take().context("stdout is piped")?);
    // The example commands are printed last, when everything is ready.
    let mut printed = String::new();
    while !printed.contains("setr") {
        ensure!(output.read_line(&mut printed)? > 0, "the playground ended before it was ready:\n{printed}");
    }
    // Keep reading, so that the pipe does not fill up.
    std::thread::spawn(move || std::io::copy(&mut output, &mut std::io::sink()));

    let file = data.path().join("cluster.json");
    let cluster: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    let processes = cluster["processes"].as_array().context("cluster.json lists no processes")?;
    let of = |role: &'static str| processes.iter().filter(move |process| process["role"] == role);
    let leaders: Vec<&str> = of("viewleader").filter_map(|process| process["grpc"].as_str()).collect();
    let data_pids =
        of("storaged").chain(of("etcd")).filter_map(|process| process["pid"].as_u64()?.try_into().ok()).collect();
    let mut bench: Vec<OsString> = Vec::new();
    if let Access::RedisPort { load } | Access::EtcdPort { load } = access {
        let fronts: Vec<&str> = of("etcd").filter_map(|front| front["grpc"].as_str()).collect();
        let (client, port) = match fronts.is_empty() {
            false => ("etcd", Some(fronts.join(","))),
            true => ("ringleader", of("storaged").find_map(|node| node["redis"].as_str()).map(str::to_owned)),
        };
        let port = port.context("this version has no Redis port")?;
        let pids: Vec<String> = processes.iter().map(|process| process["pid"].to_string()).collect();
        bench.push(load.into());
        bench.extend([client, "--servers", &port, "--pids", &pids.join(",")].map(OsString::from));
    } else {
        bench.push(dhtctl.into());
        bench.extend(["bench", "--output", "json", "--leaders", &leaders.join(",")].map(OsString::from));
        bench.extend(["--cluster-file".into(), file.into()]);
    }
    if *access == Access::Encrypted {
        bench.extend(["--identity-dir".into(), data.path().join("identity").into()]);
    }
    let ports = |name: &'static str| of("storaged").filter_map(move |node| Some(node[name].as_str()?.to_owned()));
    let (http, redis) = (ports("http").next(), ports("redis").collect());
    let dhtctl = Some((dhtctl.to_owned(), leaders.join(",")));
    let tenants = of("etcd").filter_map(|front| Some(front["tenants"].as_str()?.to_owned())).collect();
    Ok(Cluster { bench, dhtctl, http, redis, tenants, data_pids, _servers: vec![playground], directory: data })
}
