//! Recognises a short `GET key` or `SET key value` in its usual form, without taking it apart.
//!
//! This is only a shortcut. Whatever it does not recognise goes to the request parser, which also explains mistakes. The fuzz
//! target `redis_requests` checks that both agree.

use types::hash;
use types::limits::KEY_BYTES_MAX;

/// So a string has less than 10,000 bytes.
const DIGITS_MAX: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PlainCommand<'a> {
    Get { key: &'a [u8] },
    Set { key: &'a [u8], value: &'a [u8] },
}

impl<'a> PlainCommand<'a> {
    /// `None` unless the input is one valid command, and nothing else.
    pub(super) fn recognise(input: &'a [u8]) -> Option<PlainCommand<'a>> {
        let (start, mut rest) = input.split_first_chunk::<13>()?;
        let key = take_string(&mut rest).filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()))?;
        let command = match start {
            b"*2\r\n$3\r\nGET\r\n" | b"*2\r\n$3\r\nget\r\n" => PlainCommand::Get { key },
            b"*3\r\n$3\r\nSET\r\n" | b"*3\r\n$3\r\nset\r\n" => {
                PlainCommand::Set { key, value: take_string(&mut rest).filter(|value| !hash::is_hash(value))? }
            }
            _ => return None,
        };
        rest.is_empty().then_some(command)
    }

    pub(super) fn key(self) -> &'a [u8] {
        let (PlainCommand::Get { key } | PlainCommand::Set { key, .. }) = self;
        key
    }
}

fn take_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let rest = input.strip_prefix(b"$")?;
    let (digits, rest) = rest.split_at(rest.iter().take(DIGITS_MAX).take_while(|byte| byte.is_ascii_digit()).count());
    let length = digits.iter().map(|digit| usize::from(digit - b'0')).reduce(|length, digit| 10 * length + digit)?;
    let (string, rest) = rest.strip_prefix(b"\r\n")?.split_at_checked(length)?;
    *input = rest.strip_prefix(b"\r\n")?;
    Some(string)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a command that is carried out before its end has arrived, or whose options or successors get lost.
    #[test]
    fn only_one_whole_command_is_recognised() {
        let set = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$12\r\nline\r\nbreaks\r\n";
        assert_eq!(PlainCommand::recognise(set), Some(PlainCommand::Set { key: b"k", value: b"line\r\nbreaks" }));
        assert_eq!(PlainCommand::recognise(b"*2\r\n$3\r\nget\r\n$1\r\nk\r\n"), Some(PlainCommand::Get { key: b"k" }));
        assert!((0..set.len()).all(|length| PlainCommand::recognise(&set[..length]).is_none()));
        for other in [
            "*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n",
            "*2\r\n$3\r\nGET\r\n$1\r\nk\r\n*",
            "*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n",
            "*2\r\n$3\r\nGET\r\n$0\r\n\r\n",
            "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$\r\n\r\n",
            "*2\r\n$3\r\nGET\r\n$99999999999999999999\r\nk\r\n",
        ] {
            assert_eq!(PlainCommand::recognise(other.as_bytes()), None, "{other:?}");
        }
    }
}
