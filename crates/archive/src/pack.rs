//! One object of an archive: its blocks, their index, and a trailer of fixed size.
//!
//! Each block and the index have a checksum. In an encrypted archive, each is sealed with AES-256-GCM first. The pack's key is derived
//! from the archive's key and a random salt, and the nonce is the offset. So nothing can be changed or moved unnoticed, and a block can
//! be read alone.
//!
//! The trailer's numbers are little-endian:
//!
//! | Bytes | Content |
//! | --- | --- |
//! | 0..4 | the length of the index |
//! | 4..8 | the checksum of the index |
//! | 8..24 | the salt |
//! | 24..32 | the key check, or zeros without encryption |
//! | 32..36 | the format |
//! | 36..40 | the checksum of the bytes before |

use crate::block::{Block, Chain, Fact};
use crate::error::Error;
use crate::retention::Retention;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::{hkdf, hmac};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use types::{ClusterId, PartitionCount};

pub(crate) const SUFFIX: &str = ".pack";
/// The object that keeps room free for the [upkeep](crate::upkeep).
pub(crate) const RESERVE: &str = ".reserve";
/// The second format adds the [moments](crate::Moment) and the viewleader processes of points, and the last two fields of a [`Label`].
const FORMAT: u32 = 2;
pub(crate) const TRAILER_BYTES: u64 = 40;
/// The key check of a pack that is not encrypted.
const NO_KEY_CHECK: [u8; 8] = [0; 8];
const KEY_BYTES_MIN: usize = 32;
/// The end of the year 9999. RFC 3339 has no later dates.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Encrypts an archive.
#[derive(Clone)]
pub struct Key(Arc<[u8]>);

impl Key {
    /// # Errors
    /// If it is so short that it could be guessed.
    pub fn new(secret: &[u8]) -> Result<Key, String> {
        if secret.len() < KEY_BYTES_MIN {
            let advice = "create one with: head -c 32 /dev/urandom | base64";
            return Err(format!("a key has at least {KEY_BYTES_MIN} bytes; {advice}"));
        }
        Ok(Key(secret.into()))
    }

    /// The cipher of one pack, and the key check by which a reader tells a wrong key from damage.
    fn derive(&self, salt: &[u8]) -> (LessSafeKey, [u8; 8]) {
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(&self.0);
        let cipher: UnboundKey = secret.expand(&[b"blocks"], &AES_256_GCM).expect("a key is short").into();
        let signer: hmac::Key = secret.expand(&[b"mark"], hmac::HMAC_SHA256).expect("a key is short").into();
        let signature = hmac::sign(&signer, &[]);
        let mut key_check = [0; 8];
        key_check.copy_from_slice(&signature.as_ref()[..8]);
        (LessSafeKey::new(cipher), key_check)
    }
}

/// The same in all packs of an archive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Origin {
    /// The archive's random ID. The archivers' lock is named after it.
    pub(crate) archive: u64,
    pub(crate) cluster: ClusterId,
    pub(crate) partitions: PartitionCount,
}

/// What a pack says about itself.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Label {
    pub(crate) origin: Origin,
    /// The first and the last [stamp](crate::Moment) of the packs that it was merged from. In a new pack, both are its own stamp.
    pub(crate) span: (u64, u64),
    /// Points with an earlier stamp have expired.
    pub(crate) horizon: u64,
    /// The stamps and names of the packs that were written just before. With them, a reader can name a missing pack.
    pub(crate) follows: Vec<(u64, String)>,
    pub(crate) retention: Option<Retention>,
    /// The packs that it was merged from. They can be deleted.
    pub(crate) replaces: Vec<String>,
}

/// A label of the first format.
type FirstLabel = (Origin, (u64, u64), u64, Vec<(u64, String)>);

impl Label {
    pub(crate) fn new(origin: Origin, stamp: u64, horizon: u64, retention: Retention) -> Label {
        Label {
            origin,
            span: (stamp, stamp),
            horizon,
            follows: Vec::new(),
            retention: Some(retention),
            replaces: Vec::new(),
        }
    }

    pub(crate) fn covers(&self, stamp: u64) -> bool {
        (self.span.0..=self.span.1).contains(&stamp)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) chain: Chain,
    pub(crate) fact: Fact,
    pub(crate) place: Place,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    offset: u64,
    pub(crate) bytes: u32,
    checksum: u32,
}

impl Place {
    pub(crate) fn range(self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.bytes.into())
    }

    /// The bytes of this place, if `read` has them. `read` is the part of the pack that begins at the offset `start`.
    pub(crate) fn within(self, read: &[u8], start: u64) -> Option<&[u8]> {
        let skipped = usize::try_from(self.offset.checked_sub(start)?).ok()?;
        read.get(skipped..)?.get(..self.bytes as usize)
    }
}

pub(crate) fn nonce(offset: u64) -> Nonce {
    let mut bytes = [0; ring::aead::NONCE_LEN];
    bytes[..8].copy_from_slice(&offset.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}

/// The date in a name is for people, and a hint at the points in a pack that can't be opened.
pub(crate) fn new_name(time_ms: u64, random: u64) -> String {
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(time_ms.min(TIME_MS_MAX));
    let time = humantime::format_rfc3339_millis(time).to_string().replace([':', '-'], "");
    format!("{time}-{:08x}{SUFFIX}", random as u32)
}

/// The name of a merged pack. It begins with the name of the last pack that it replaces.
pub(crate) fn name_after(last: &str, random: u64) -> String {
    format!("{}+{:08x}{SUFFIX}", stem_of(last), random as u32)
}

/// What a pack's name has in common with the name of a merge that ends with it.
pub(crate) fn stem_of(name: &str) -> &str {
    name.trim_end_matches(SUFFIX).split('+').next().unwrap_or_default()
}

/// Whether [`new_name`] or [`name_after`] may have made this name.
pub(crate) fn is_own_name(name: &str) -> bool {
    let is_date = |date: &str| date.len() == 8 && date.bytes().all(|byte| byte.is_ascii_digit());
    name.split_once('T').is_some_and(|(date, rest)| is_date(date) && rest.contains("Z-"))
}

pub(crate) fn is_merged(name: &str) -> bool {
    name.contains('+')
}

pub(crate) fn encode(label: &Label, mut blocks: Vec<Block>, key: Option<&Key>, salt: [u8; 16]) -> Vec<u8> {
    // With the blocks of a partition side by side, one request can read them all.
    blocks.sort_by_key(|block| (block.chain, block.fact.partition()));
    let (cipher, key_check) = match key {
        Some(key) => {
            let (cipher, key_check) = key.derive(&salt);
            (Some(cipher), key_check)
        }
        None => (None, NO_KEY_CHECK),
    };
    let expected_bytes = blocks.iter().map(|block| block.bytes.len() + 80).sum();
    let mut pack = Vec::with_capacity(expected_bytes);
    let mut append = |mut bytes: Vec<u8>| {
        let offset = pack.len() as u64;
        if let Some(cipher) = &cipher
            && !bytes.is_empty()
        {
            cipher.seal_in_place_append_tag(nonce(offset), Aad::empty(), &mut bytes).expect("a block is short enough");
        }
        pack.extend_from_slice(&bytes);
        Place { offset, bytes: bytes.len() as u32, checksum: crc32c::crc32c(&bytes) }
    };
    let mut entries = Vec::with_capacity(blocks.len());
    for Block { chain, fact, bytes } in blocks {
        let place = append(bytes);
        entries.push(Entry { chain, fact, place });
    }
    let index = postcard::to_stdvec(&(label, entries)).expect("a vector grows");
    let index_place = append(index);

    let mut trailer: Vec<u8> = Vec::new();
    trailer.extend(index_place.bytes.to_le_bytes());
    trailer.extend(index_place.checksum.to_le_bytes());
    trailer.extend(salt);
    trailer.extend(key_check);
    trailer.extend(FORMAT.to_le_bytes());
    pack.extend_from_slice(&trailer);
    pack.extend(crc32c::crc32c(&trailer).to_le_bytes());
    pack
}

/// Opens the blocks of one pack.
pub(crate) struct Seal {
    pub(crate) name: String,
    cipher: Option<LessSafeKey>,
    format: u32,
}

impl Seal {
    /// Also returns where the index is. `bytes` is the size of the pack.
    pub(crate) fn of_trailer(
        name: &str,
        trailer: &[u8],
        bytes: u64,
        key: Option<&Key>,
    ) -> Result<(Seal, Place), Error> {
        let damaged = || Error::Damaged(name.to_owned());
        let trailer: &[u8; TRAILER_BYTES as usize] = trailer.try_into().map_err(|_| damaged())?;
        let number = |at: usize| u32::from_le_bytes(std::array::from_fn(|byte| trailer[at + byte]));
        let index_bytes = number(0);
        let index_checksum = number(4);
        let salt = &trailer[8..24];
        let stored_check = &trailer[24..32];
        let format = number(32);
        let checksum = number(36);

        if crc32c::crc32c(&trailer[..36]) != checksum || format == 0 {
            return Err(damaged());
        }
        if format > FORMAT {
            return Err(Error::NewerFormat);
        }
        let is_encrypted = stored_check != NO_KEY_CHECK;
        let cipher = match key {
            None if is_encrypted => return Err(Error::KeyNeeded),
            None => None,
            Some(_) if !is_encrypted => return Err(Error::NotEncrypted),
            Some(key) => {
                let (cipher, key_check) = key.derive(salt);
                if key_check != stored_check {
                    return Err(Error::WrongKey);
                }
                Some(cipher)
            }
        };
        let offset = bytes.checked_sub(TRAILER_BYTES + u64::from(index_bytes)).ok_or_else(damaged)?;
        let seal = Seal { name: name.to_owned(), cipher, format };
        Ok((seal, Place { offset, bytes: index_bytes, checksum: index_checksum }))
    }

    pub(crate) fn damaged(&self) -> Error {
        Error::Damaged(self.name.clone())
    }

    pub(crate) fn open(&self, place: Place, mut bytes: Vec<u8>) -> Result<Vec<u8>, Error> {
        if bytes.len() != place.bytes as usize || crc32c::crc32c(&bytes) != place.checksum {
            return Err(self.damaged());
        }
        if let Some(cipher) = &self.cipher
            && !bytes.is_empty()
        {
            let opened = cipher.open_in_place(nonce(place.offset), Aad::empty(), &mut bytes);
            let length = opened.map_err(|_| self.damaged())?.len();
            bytes.truncate(length);
        }
        Ok(bytes)
    }
}

/// A pack whose index was read.
pub(crate) struct Pack {
    pub(crate) seal: Seal,
    pub(crate) bytes: u64,
    pub(crate) label: Label,
    pub(crate) entries: Vec<Entry>,
}

impl Pack {
    pub(crate) fn of_index(seal: Seal, place: Place, index: Vec<u8>) -> Result<Pack, Error> {
        let index = seal.open(place, index)?;
        let (label, entries) = decode_index(seal.format, &index).map_err(|_| seal.damaged())?;
        if entries.iter().any(|entry| entry.place.range().end > place.offset) {
            return Err(seal.damaged());
        }
        Ok(Pack { seal, bytes: place.range().end + TRAILER_BYTES, label, entries })
    }

    pub(crate) fn name(&self) -> &str {
        &self.seal.name
    }

    /// Opens each block. `bytes` is the whole pack.
    pub(crate) fn blocks(&self, bytes: &[u8]) -> impl Iterator<Item = Result<Block, Error>> {
        self.entries.iter().map(move |Entry { chain, fact, place }| {
            let stored = place.within(bytes, 0).unwrap_or_default();
            let opened = self.seal.open(*place, stored.to_vec())?;
            Ok(Block { chain: *chain, fact: fact.clone(), bytes: opened })
        })
    }
}

fn decode_index(format: u32, index: &[u8]) -> postcard::Result<(Label, Vec<Entry>)> {
    if format == FORMAT {
        return postcard::from_bytes(index);
    }
    let (first_label, entries): (FirstLabel, Vec<Entry>) = postcard::from_bytes(index)?;
    let (origin, span, horizon, follows) = first_label;
    let label = Label { origin, span, horizon, follows, retention: None, replaces: Vec::new() };
    Ok((label, entries))
}
