//! Lets in clients on gRPC's C core, whose `:authority` lists all their addresses: `A:2379,B:2379`.
//!
//! The HTTP library refuses a second port. So each character after the first address that it minds becomes a comma. The length stays,
//! so the dynamic tables of HPACK stay in step.

/// The C core spells the name out, without Huffman's code. Its length is a line feed, which no value contains.
const NAME: &[u8] = b"\x0a:authority";

/// How far the scan of a frame of headers is.
#[derive(Clone, Copy)]
pub(super) enum Scan {
    Name { matched: usize },
    LongLength { length: usize, shift: u32 },
    Value { left: usize, is_first_address: bool },
}

impl Scan {
    pub(super) const START: Scan = Scan::Name { matched: 0 };

    /// Takes the frame's next byte, and may change it.
    pub(super) fn mend(self, byte: &mut u8) -> Scan {
        let value = |left| Scan::Value { left, is_first_address: true };
        match self {
            Scan::Name { matched } => match (NAME.get(matched), *byte) {
                (Some(expected), byte) if *expected == byte => Scan::Name { matched: matched + 1 },
                (Some(_), byte) => Scan::Name { matched: usize::from(byte == NAME[0]) },
                (None, length @ 1..0x7f) => value(length.into()),
                (None, 0x7f) => Scan::LongLength { length: 0x7f, shift: 0 },
                (None, _) => Scan::START,
            },
            Scan::LongLength { length, shift } => {
                let length = length + (usize::from(*byte & 0x7f) << shift);
                match (*byte & 0x80, shift) {
                    (0, _) => value(length),
                    (_, 0) => Scan::LongLength { length, shift: 7 },
                    _ => Scan::START,
                }
            }
            Scan::Value { left, is_first_address } => {
                let is_first_address = is_first_address && !b",%".contains(byte);
                if !is_first_address && b":[]%".contains(byte) {
                    *byte = b',';
                }
                if left > 1 { Scan::Value { left: left - 1, is_first_address } } else { Scan::START }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::http::uri::Authority;

    /// The value after the scan. The field that follows must stay as it is.
    fn mended(value: &str) -> String {
        let length = match value.len().checked_sub(0x7f) {
            None => vec![value.len() as u8],
            Some(rest @ ..0x80) => vec![0x7f, rest as u8],
            Some(rest) => vec![0x7f, rest as u8 | 0x80, (rest >> 7) as u8],
        };
        let (before, after) = ([b"\x40\x05:path\x0a/a,b:c/def\x40", NAME, &length].concat(), b"\x40\x01:\x03,:[");
        let mut frame = [&before, value.as_bytes(), after].concat();
        frame.iter_mut().fold(Scan::START, Scan::mend);
        let value = frame.strip_prefix(&before[..]).unwrap().strip_suffix(after).unwrap();
        String::from_utf8(value.to_vec()).unwrap()
    }

    #[test]
    fn a_list_of_any_length_is_accepted_and_one_address_stays() {
        for address in ["127.0.0.1:2379", "[::1]:2379", "front-a"] {
            assert_eq!(mended(address), address);
            for (count, comma) in (2..40).flat_map(|count| [(count, ","), (count, "%2C")]) {
                let list = mended(&vec![address; count].join(comma));
                assert!(list.parse::<Authority>().is_ok(), "{list}");
            }
        }
    }
}
