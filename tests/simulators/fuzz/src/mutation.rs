//! Random changes of valid input.

use fastrand::Rng;

/// Numbers that decoders get wrong: limits of integer types, and lengths beyond the input.
const NUMBERS: &[u64] = &[0, 1, 0x7f, 0x80, 0xff, 0xffff, 1 << 20, u32::MAX as u64, 1 << 32, i64::MAX as u64, u64::MAX];
/// Longer input is cut.
const LENGTH_MAX: usize = 1 << 16;

/// Makes damaged input from valid input. The same seed always makes the same input.
#[derive(Debug)]
pub struct Mutator {
    random: Rng,
    valid: Vec<Vec<u8>>,
}

impl Mutator {
    /// `valid` must not be empty.
    pub fn new(seed: u64, valid: Vec<Vec<u8>>) -> Mutator {
        assert!(!valid.is_empty(), "a target needs valid input");
        Mutator { random: Rng::with_seed(seed), valid }
    }

    /// The next damaged input.
    pub fn next_input(&mut self) -> Vec<u8> {
        let mut input = self.any_valid().to_vec();
        // Mostly one change, so that the rest stays valid and the decoder gets far.
        while {
            self.change(&mut input);
            self.random.u8(..) < 100
        } {}
        input.truncate(LENGTH_MAX);
        input
    }

    fn any_valid(&mut self) -> &[u8] {
        let place = self.random.usize(..self.valid.len());
        &self.valid[place]
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let at = self.random.usize(..=input.len());
        let end = (at + self.random.usize(..=8)).min(input.len());
        match self.random.u8(..8) {
            0 | 1 if at < input.len() => input[at] ^= 1 << self.random.u8(..8),
            2 if at < input.len() => input[at] = self.random.u8(..),
            3 => drop(input.drain(at..end)),
            4 => drop(input.splice(at..at, input[at..end].to_vec())),
            5 => input.truncate(at),
            6 => {
                let number = NUMBERS[self.random.usize(..NUMBERS.len())];
                let mut encoded = Vec::new();
                if self.random.bool() {
                    types::encoding::put_varint(&mut encoded, number);
                } else {
                    encoded.extend(number.to_le_bytes());
                }
                let replaced = if self.random.bool() { end } else { at };
                input.splice(at..replaced, encoded);
            }
            _ => {
                let other = self.any_valid().to_vec();
                let from = self.random.usize(..=other.len());
                input.splice(at.., other[from..].to_vec());
            }
        }
    }
}
