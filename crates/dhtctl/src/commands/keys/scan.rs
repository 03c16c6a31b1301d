//! `scan` and `ls`: list all keys, or those with a prefix, in order.

use super::loose_flag::{self, LooseFlag};
use super::prefix_flags::PrefixFlags;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, Lines};
use crate::terminal::progress::Progress;
use clap::Args;
use client::{ScanItem, ScanOptions};
use daemon::{Exit, Failure};
use serde_json::json;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Prints one line per key: the key, a tab and the value. With --output json, each line is an object. With \
                  --output raw, keys and values are printed as they are, even if they contain line breaks.\n\n\
                  The keys are those of one instant. If a partition fails over or moves during a long scan, the scan fails."
)]
pub(crate) struct ScanFlags {
    #[command(flatten)]
    prefix: PrefixFlags,
    /// Stop after this many keys.
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Leave out the values.
    #[arg(long)]
    keys_only: bool,
    #[command(flatten)]
    loose: LooseFlag,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "dhtctl scan also prints the values.")]
pub(crate) struct LsFlags {
    #[command(flatten)]
    prefix: PrefixFlags,
    #[command(flatten)]
    loose: LooseFlag,
    #[command(flatten)]
    cluster: ClusterFlags,
}

impl From<LsFlags> for ScanFlags {
    fn from(LsFlags { prefix, loose, cluster }: LsFlags) -> ScanFlags {
        ScanFlags { prefix, limit: None, keys_only: true, loose, cluster }
    }
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ScanFlags) -> Result<Exit, Failure> {
    let ScanFlags { prefix, limit, keys_only, loose, cluster } = flags;
    let client = loose.apply(globals.connect_for_keys(&cluster).await?);
    let options = ScanOptions { prefix: prefix.into_vec().into(), limit, keys_only, ..ScanOptions::default() };
    let mut scan = client.scan(options);
    let mut lines = Lines::new();
    let progress = Progress::of_printed_keys();
    loop {
        let next = scan.next().await;
        let Ok(Some(item)) = next else {
            // The keys before a failure are valid.
            lines.flush()?;
            return next.map(|_| Exit::Done).map_err(loose_flag::failure);
        };
        progress.add(1);
        if !lines.line(&line(globals.output, &item, keys_only))? {
            return Ok(Exit::Done);
        }
    }
}

pub(super) fn line(format: Format, item: &ScanItem, keys_only: bool) -> Vec<u8> {
    match format {
        Format::Json => {
            let mut object = json!({ "key": output::json_bytes(&item.key), "version": item.version.0 });
            if !keys_only {
                object["value"] = output::json_bytes(&item.value);
            }
            output::json_line(&object).into_bytes()
        }
        Format::Raw if keys_only => item.key.to_vec(),
        Format::Raw => [&item.key[..], b"\t", &item.value].concat(),
        Format::Table if keys_only => output::text_bytes(&item.key).into_bytes(),
        Format::Table => format!("{}\t{}", output::text_bytes(&item.key), output::text_value(&item.value)).into_bytes(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Seq;

    /// Guards against changes that break scripts.
    #[test]
    fn each_format_has_one_line_per_key() {
        let item = ScanItem { key: "k".into(), value: vec![0xff].into(), version: Seq(7), lifetime: None };
        assert_eq!(line(Format::Table, &item, false), b"k\tbase64:/w==");
        assert_eq!(line(Format::Table, &item, true), b"k");
        assert_eq!(line(Format::Raw, &item, false), [b'k', b'\t', 0xff]);
        assert_eq!(line(Format::Json, &item, false), br#"{"key":"k","value":{"base64":"/w=="},"version":7}"#);
        assert_eq!(line(Format::Json, &item, true), br#"{"key":"k","version":7}"#);
        let value = types::hash::encode(&[(&b"name"[..], &b"Ann\n"[..]), (b"pin", b"\xff")].into()).unwrap();
        let shown = String::from_utf8(line(Format::Table, &ScanItem { value, ..item }, false)).unwrap();
        assert_eq!(shown, "k\thash: name=\"Ann\\n\" pin=base64:/w==");
    }
}
