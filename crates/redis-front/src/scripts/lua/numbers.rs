//! Lua's numbers as Redis writes, cuts and draws them.

/// Whole numbers up to this size are written without an exponent.
const PLAIN_INTEGER_MAX: f64 = (1u64 << 62) as f64;
/// The constants of POSIX's `lrand48`.
const MULTIPLIER: u64 = 0x5_DEEC_E66D;
const INCREMENT: u64 = 0xB;
const SEED_SUFFIX: u64 = 0x330E;
const STATE_MASK: u64 = (1 << 48) - 1;

/// A number as a word of a command: the fewest digits that give the same number again.
pub(super) fn text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= PLAIN_INTEGER_MAX {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, Ok(exponent))) = scientific.split_once('e').map(|(left, right)| (left, right.parse::<i32>()))
    else {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        return format!("{sign}{}", if number.is_nan() { "nan" } else { "inf" });
    };
    let digits: i32 = mantissa.bytes().map(|byte| i32::from(byte.is_ascii_digit())).sum();
    let is_plain = match exponent + 1 - digits {
        trailing_zeros @ 0.. => trailing_zeros < 8,
        decimals => -decimals < 7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// A number as an integer reply. One that doesn't fit becomes the lowest integer, as in Redis on x86-64.
pub(super) fn truncate(number: f64) -> i64 {
    if number.abs() < 2.0 * PLAIN_INTEGER_MAX { number as i64 } else { i64::MIN }
}

/// The state of the random numbers after `math.randomseed`.
pub(super) fn seed(seed: f64) -> u64 {
    (truncate(seed).cast_unsigned() << 16 | SEED_SUFFIX) & STATE_MASK
}

/// The next state, and a fraction from 0 to below 1.
pub(super) fn random(state: u64) -> (u64, f64) {
    let (state, range) = (state.wrapping_mul(MULTIPLIER).wrapping_add(INCREMENT) & STATE_MASK, (1 << 31) - 1);
    (state, ((state >> 17) % range) as f64 / range as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a price that is stored with other digits.
    #[test]
    fn numbers_have_the_digits_of_redis() {
        let numbers = [19.99, 1e17, -0.0, 0.1 + 0.2, 1e-6, 1e-7, 1.5e300, 1e19, 123_456.123_456_7, f64::NEG_INFINITY];
        let expected =
            "19.99 100000000000000000 0 0.30000000000000004 0.000001 1e-7 1.5e+300 1e+19 1.234561234567e+5 -inf";
        assert_eq!(numbers.map(text).join(" "), expected);
    }
}
