//! Holds the blocks that a restore has read, until it writes their keys. Blocks that don't fit into memory go to a temporary file.
//!
//! The file has no name, so nothing is left of it after a crash. It is encrypted with a key that only this process knows.

use crate::error::{Error, random};
use crate::pack::nonce;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, UnboundKey};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

pub(crate) struct Spool {
    memory_bytes_left: usize,
    file: Option<File>,
    file_bytes: u64,
    cipher: LessSafeKey,
}

pub(crate) enum Spooled {
    InMemory(Vec<u8>),
    InFile { offset: u64, bytes: usize },
}

fn failure(error: &io::Error) -> Error {
    Error::Spool(format!("{}: {error}", std::env::temp_dir().display()))
}

impl Spool {
    pub(crate) fn new(memory_bytes: usize) -> Spool {
        let key = UnboundKey::new(&AES_256_GCM, &random::<32>()).expect("the key has the right length");
        Spool { memory_bytes_left: memory_bytes, file: None, file_bytes: 0, cipher: LessSafeKey::new(key) }
    }

    pub(crate) fn put(&mut self, mut bytes: Vec<u8>) -> Result<Spooled, Error> {
        if let Some(left) = self.memory_bytes_left.checked_sub(bytes.len()) {
            self.memory_bytes_left = left;
            bytes.shrink_to_fit();
            return Ok(Spooled::InMemory(bytes));
        }
        let file = match &self.file {
            Some(file) => file,
            None => {
                let file = tempfile::tempfile().map_err(|error| failure(&error))?;
                self.file.insert(file)
            }
        };
        let offset = self.file_bytes;
        self.cipher.seal_in_place_append_tag(nonce(offset), Aad::empty(), &mut bytes).expect("a block is short enough");
        self.file_bytes += bytes.len() as u64;
        file.write_all_at(&bytes, offset).map_err(|error| failure(&error))?;
        Ok(Spooled::InFile { offset, bytes: bytes.len() })
    }

    pub(crate) fn get(&self, spooled: &Spooled) -> Result<Vec<u8>, Error> {
        let (offset, stored_length) = match spooled {
            Spooled::InMemory(bytes) => return Ok(bytes.clone()),
            Spooled::InFile { offset, bytes } => (*offset, *bytes),
        };
        let mut bytes = vec![0; stored_length];
        let file = self.file.as_ref().expect("a block was written to it");
        file.read_exact_at(&mut bytes, offset).map_err(|error| failure(&error))?;
        let Ok(plain) = self.cipher.open_in_place(nonce(offset), Aad::empty(), &mut bytes) else {
            return Err(failure(&io::Error::other("the file has changed")));
        };
        let length = plain.len();
        bytes.truncate(length);
        Ok(bytes)
    }
}
