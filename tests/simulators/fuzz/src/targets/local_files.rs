//! Files that people, scripts and earlier processes leave on this machine: settings, the playground's `cluster.json`, and
//! the addresses that clients remember.

use crate::{Target, address_cache};
use clap::Parser;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/dhtctl/src/commands/trial/playground/cluster_file.rs"]
mod cluster_file;

use cluster_file::{ClusterFile, Role};

pub(super) const TARGET: Target = Target { name: "local_files", seeds, check };

/// One setting of each kind.
#[derive(Debug, Parser)]
#[command(name = "server")]
struct Settings {
    #[arg(long, value_delimiter = ',')]
    leaders: Vec<String>,
    #[arg(long, value_parser = daemon::settings::duration, default_value = "10s")]
    pause: Duration,
    #[arg(long, value_parser = daemon::settings::size_bytes, default_value = "64MiB")]
    size: u64,
    #[arg(long)]
    weight: Option<u32>,
    #[command(flatten)]
    common: daemon::CommonFlags,
}

/// In memory, where the system has such a directory.
static FILE: LazyLock<PathBuf> = LazyLock::new(|| {
    let memory = PathBuf::from("/dev/shm");
    let directory = if memory.is_dir() { memory } else { std::env::temp_dir() };
    directory.join(format!("fuzz-local-files-{}", std::process::id()))
});

fn seeds() -> Vec<Vec<u8>> {
    let settings = "leaders = [\"a:1\", \"b:2\"]\npause = \"2m 5s\"\nsize = \"1.5GiB\"\nweight = 7\ninsecure = true\n";
    let cluster = r#"{"processes": [{"name": "s1", "role": "storaged", "pid": 7, "grpc": "h:1", "http": "h:2", "data_dir": "/d"}]}"#;
    let addresses = "ringleader addresses 1\ncluster 0000000000000000000000000000000007\nviewleader a:1\nstorage b:2\n";
    [settings, cluster, addresses].map(|text| text.as_bytes().to_vec()).into()
}

fn check(input: &[u8]) {
    std::fs::write(&*FILE, input).expect("temporary files can be written");
    let arguments = ["server".into(), "--config".into(), FILE.clone().into_os_string()];
    match daemon::settings::parse::<Settings>(arguments) {
        Ok(Settings { leaders, pause, size, weight, common }) => {
            let _used = (leaders.len(), pause.as_millis(), size, weight, common.insecure);
        }
        Err(failure) => assert!(failure.message.lines().count() <= 1, "{failure}"),
    }
    if let Ok(cluster) = ClusterFile::read(&FILE) {
        let _used = (cluster.leaders(), cluster.count(Role::Storaged));
    }
    std::fs::remove_file(&*FILE).expect("it was written");
    if let Ok(text) = std::str::from_utf8(input)
        && let Some(known) = address_cache::parse(text)
    {
        assert_eq!(address_cache::parse(&address_cache::format(&known)), Some(known));
    }
}
