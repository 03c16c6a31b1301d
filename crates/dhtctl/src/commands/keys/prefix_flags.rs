//! The prefix of the commands that read many keys. All of them take it as `PREFIX` or as `--prefix PREFIX`.

use clap::Args;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Clone, Debug, Args)]
#[group(id = "any_prefix", multiple = false)]
pub(super) struct PrefixFlags {
    /// Only the keys that begin with this. An empty prefix stands for all keys.
    #[arg(value_name = "PREFIX")]
    bare_prefix: Option<OsString>,
    /// The same as PREFIX.
    #[arg(long)]
    prefix: Option<OsString>,
}

impl PrefixFlags {
    pub(super) fn into_vec(self) -> Vec<u8> {
        self.bare_prefix.or(self.prefix).unwrap_or_default().into_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::keys::list::ListFlags;
    use crate::commands::keys::prefixes::CountFlags;
    use crate::commands::keys::scan::{LsFlags, ScanFlags};
    use clap::{Command, FromArgMatches};

    #[test]
    fn each_command_takes_both_forms() {
        let dhtctl = Command::new("dhtctl").subcommands([
            ListFlags::augment_args(Command::new("list")),
            ScanFlags::augment_args(Command::new("scan")),
            CountFlags::augment_args(Command::new("count")),
            LsFlags::augment_args(Command::new("ls")),
        ]);
        let prefix_of = |line: String| {
            let matches = dhtctl.clone().try_get_matches_from(line.split(' ')).ok()?;
            Some(PrefixFlags::from_arg_matches(matches.subcommand()?.1).unwrap().into_vec())
        };
        for command in ["list", "scan", "count", "ls"] {
            for words in ["p", "--prefix p", "--prefix=p"] {
                assert_eq!(prefix_of(format!("dhtctl {command} {words}")), Some(b"p".to_vec()), "{command} {words}");
            }
            assert_eq!(prefix_of(format!("dhtctl {command} p --prefix q")), None, "{command}");
            assert_eq!(prefix_of(format!("dhtctl {command}")), (command != "list").then(Vec::new), "{command}");
        }
    }
}
