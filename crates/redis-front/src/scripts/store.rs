//! The scripts that this node knows, in memory. Libraries send a script again when they get `NOSCRIPT`.

use crate::arguments::{Arguments, Refusal, unknown_subcommand};
use crate::reply::Reply;
use bytes::Bytes;
use parking_lot::Mutex;
use sha1::{Digest, Sha1};
use std::collections::HashMap;

/// Nothing can interrupt the compiler, and its time can grow with the square of the length.
const SCRIPT_BYTES_MAX: usize = 128 << 10;
/// For loaded scripts, and the same again for those of `EVAL`.
const SHELF_BYTES_MAX: usize = 8 << 20;
/// What a script takes besides its text.
const ENTRY_BYTES: usize = 256;
/// Only the first one matters here.
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

#[derive(Clone)]
pub(super) struct Script {
    pub(super) digest: Bytes,
    pub(super) text: Bytes,
}

/// SHA-1 in small hexadecimal digits.
pub(super) fn digest(text: &[u8]) -> Vec<u8> {
    let halves = Sha1::digest(text).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    halves.map(|half| b"0123456789abcdef"[usize::from(half)]).collect()
}

impl Script {
    pub(super) fn new(text: &[u8]) -> Result<Script, Refusal> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err("ERR script exceeds maximum allowed size (128 KiB); pass data as arguments".into());
        }
        let script = Script { digest: digest(text).into(), text: Bytes::copy_from_slice(text) };
        let is_valid = script.flags().iter().all(|flag| FLAGS.contains(&flag.as_str()));
        if is_valid { Ok(script) } else { Err("ERR Unexpected option or flag in script shebang".into()) }
    }

    /// Words of the first line that are no flags keep their space, so they are no valid flags either.
    fn flags(&self) -> Vec<String> {
        let line = String::from_utf8_lossy(self.parts().0);
        let of_option = |option: &str| match option.strip_prefix("flags=") {
            Some(flags) => flags.split(',').filter(|_| !flags.is_empty()).map(str::to_owned).collect(),
            None if option == "#!lua" => Vec::new(),
            None => vec![format!(" {option}")],
        };
        line.split_whitespace().flat_map(of_option).collect()
    }

    /// A first line such as `#!lua flags=no-writes`, and the Lua code.
    pub(super) fn parts(&self) -> (&[u8], &[u8]) {
        let has_flags = self.text.starts_with(b"#!lua");
        self.text.split_at(self.text.iter().position(|byte| !has_flags || *byte == b'\n').unwrap_or(0))
    }

    pub(super) fn may_write(&self) -> bool {
        !self.flags().iter().any(|flag| flag == "no-writes")
    }
}

#[derive(Default)]
pub(crate) struct Store(Mutex<Shelves>);

#[derive(Default)]
struct Shelves {
    /// They stay until `SCRIPT FLUSH`, because a pipeline relies on them.
    loaded: Shelf,
    /// Emptied when it is full.
    cached: Shelf,
}

#[derive(Default)]
struct Shelf {
    scripts: HashMap<Bytes, Script>,
    bytes: usize,
}

impl Shelf {
    /// Returns whether there was room.
    fn add(&mut self, script: &Script) -> bool {
        if !self.scripts.contains_key(&script.digest) {
            let bytes = self.bytes + ENTRY_BYTES + script.text.len();
            if bytes > SHELF_BYTES_MAX {
                return false;
            }
            self.bytes = bytes;
            self.scripts.insert(script.digest.clone(), script.clone());
        }
        true
    }
}

impl Store {
    pub(super) fn find(&self, digest: &[u8]) -> Result<Script, Refusal> {
        let (digest, shelves) = (digest.to_ascii_lowercase(), self.0.lock());
        let found = [&shelves.loaded, &shelves.cached].into_iter().find_map(|shelf| shelf.scripts.get(&digest[..]));
        found.cloned().ok_or("NOSCRIPT No matching script. Please use EVAL.".into())
    }

    pub(super) fn cache(&self, script: Script) -> Script {
        let cached = &mut self.0.lock().cached;
        while !cached.add(&script) {
            *cached = Shelf::default();
        }
        script
    }

    /// Returns the reply to `SCRIPT LOAD`.
    pub(super) fn keep(&self, script: Script) -> Result<Reply, Refusal> {
        match self.0.lock().loaded.add(&script) {
            true => Ok(Reply::Bytes(script.digest)),
            false => Err("ERR this node holds 8 MiB of loaded scripts, which is the limit; send SCRIPT FLUSH".into()),
        }
    }

    /// `SCRIPT LOAD script | EXISTS digest … | FLUSH | KILL`
    pub(crate) fn manage(&self, mut arguments: Arguments) -> Result<Reply, Refusal> {
        match arguments.option().unwrap_or_default().as_str() {
            "LOAD" if arguments.len() == 1 => self.keep(Script::new(&arguments.word()?)?),
            "EXISTS" => {
                let exists = |digest: Bytes| Reply::Integer(self.find(&digest).is_ok().into());
                Ok(Reply::List(arguments.rest().into_iter().map(exists).collect()))
            }
            "FLUSH" => {
                *self.0.lock() = Shelves::default();
                Ok(Reply::OK)
            }
            "KILL" => Err("NOTBUSY No script blocks this node; each one ends by itself after a second.".into()),
            other => Err(unknown_subcommand(other, "SCRIPT")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against programs that build a script for each call: they must neither fill the memory nor push loaded scripts out.
    #[test]
    fn the_store_is_bounded() {
        let (store, script) = (Store::default(), |byte| Script::new(&vec![byte; SCRIPT_BYTES_MAX]).unwrap());
        assert_eq!((0..70).filter(|byte| store.keep(script(*byte)).is_ok()).count(), 63);
        (100..170).for_each(|byte| drop(store.cache(script(byte))));
        assert_eq!([0, 100, 169].map(|byte| store.find(&script(byte).digest).is_ok()), [true, false, true]);
    }
}
