//! Messages on a plain connection. Each has its length before it: 4 bytes, little-endian.

use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use wire::Malformed;

const LENGTH_BYTES: usize = 4;

/// Appends a message to `out`.
pub(crate) fn put(message: &impl Message, out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    message.encode(out).expect("a vector has room for every message");
    // Senders split their batches long before this overflows.
    let bytes = (out.len() - start - LENGTH_BYTES) as u32;
    out[start..start + LENGTH_BYTES].copy_from_slice(&bytes.to_le_bytes());
}

/// Takes the next message off the front of what has arrived. `None` if it is not complete yet.
///
/// # Errors
/// [`Malformed`] if the message is longer than `bytes_max`, or does not decode.
pub(crate) fn take<M: Message + Default>(arrived: &mut BytesMut, bytes_max: usize) -> Result<Option<M>, Malformed> {
    let Some(length) = arrived.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let bytes = u32::from_le_bytes(*length) as usize;
    if bytes > bytes_max {
        return Err(Malformed(format!("a message of {bytes} bytes; at most {bytes_max} are allowed")));
    }
    if arrived.len() - LENGTH_BYTES < bytes {
        return Ok(None);
    }
    arrived.advance(LENGTH_BYTES);
    let message: Bytes = arrived.split_to(bytes).freeze();
    M::decode(message).map(Some).map_err(|error| Malformed(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::v1;

    /// Guards against messages that run together or get lost, however the network cuts them into pieces.
    #[test]
    fn messages_come_out_as_they_went_in() {
        let messages = [0, 1, 300].map(|bytes| v1::Prepared { seq: bytes });
        let mut sent = Vec::new();
        messages.iter().for_each(|message| put(message, &mut sent));
        for piece_bytes in 1..=sent.len() {
            let (mut arrived, mut taken) = (BytesMut::new(), Vec::new());
            for piece in sent.chunks(piece_bytes) {
                arrived.extend_from_slice(piece);
                taken.extend(std::iter::from_fn(|| take::<v1::Prepared>(&mut arrived, 100).unwrap()));
            }
            assert_eq!(taken, messages, "in pieces of {piece_bytes}");
        }
    }

    /// Guards against memory for a message that will never come.
    #[test]
    fn a_length_beyond_the_limit_is_refused_at_once() {
        let arrived = |bytes: u32| BytesMut::from(&bytes.to_le_bytes()[..]);
        assert_eq!(take::<v1::Prepared>(&mut arrived(100), 100), Ok(None));
        assert!(take::<v1::Prepared>(&mut arrived(101), 100).is_err());
        assert!(take::<v1::Prepared>(&mut arrived(u32::MAX), 100).is_err());
    }
}
