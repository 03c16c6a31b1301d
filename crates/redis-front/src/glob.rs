//! Patterns for keys, as `KEYS` and `SCAN` understand them: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a character that stands
//! for itself.

/// Whether the whole text fits the pattern. Takes time in proportion to the product of both lengths at most.
pub(crate) fn fits(pattern: &[u8], text: &[u8]) -> bool {
    let (mut pattern_at, mut text_at) = (0, 0);
    // Behind the last `*`, and where the text behind it begins.
    let mut star: Option<(usize, usize)> = None;
    while text_at < text.len() {
        if pattern.get(pattern_at) == Some(&b'*') {
            pattern_at += 1;
            star = Some((pattern_at, text_at));
        } else if let Some(length) = one(&pattern[pattern_at..], text[text_at]) {
            pattern_at += length;
            text_at += 1;
        } else if let Some((after_star, begin)) = star {
            // The `*` stands for one byte more.
            star = Some((after_star, begin + 1));
            (pattern_at, text_at) = (after_star, begin + 1);
        } else {
            return false;
        }
    }
    pattern[pattern_at..].iter().all(|byte| *byte == b'*')
}

/// If the first element of the pattern fits the byte, the length of the element.
fn one(pattern: &[u8], byte: u8) -> Option<usize> {
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'\\', escaped, ..] => (*escaped == byte).then_some(2),
        [b'[', set @ ..] => {
            let (is_negated, mut rest) = match set {
                [b'^', rest @ ..] => (true, rest),
                rest => (false, rest),
            };
            let mut is_in = false;
            loop {
                rest = match rest {
                    [b'\\', escaped, rest @ ..] => {
                        is_in |= *escaped == byte;
                        rest
                    }
                    [b']', rest @ ..] => {
                        return (is_in != is_negated).then_some(pattern.len() - rest.len());
                    }
                    [first, b'-', last, rest @ ..] => {
                        is_in |= (*first.min(last)..=*first.max(last)).contains(&byte);
                        rest
                    }
                    [other, rest @ ..] => {
                        is_in |= *other == byte;
                        rest
                    }
                    // The set has no end.
                    [] => return (is_in != is_negated).then_some(pattern.len()),
                };
            }
        }
        [other, ..] => (*other == byte).then_some(1),
    }
}

/// What every fitting text begins with.
pub(crate) fn prefix(pattern: &[u8]) -> &[u8] {
    let end = pattern.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(pattern.len());
    &pattern[..end]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_redis() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("*", "", true),
            ("a*c*e", "abcde", true),
            ("a*c*e", "abcdef", false),
            ("h?llo", "hello", true),
            ("h[ae]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("h\\*llo", "h*llo", true),
            ("h\\*llo", "hello", false),
            ("[\\]]", "]", true),
            ("user:*:name", "user:5:name", true),
            ("user:*:name", "user:5:names", false),
            ("a", "ab", false),
            ("ab", "a", false),
            ("[a", "a", true),
        ] {
            assert_eq!(fits(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
        assert_eq!(prefix(b"user:*"), b"user:");
    }

    /// Guards against a pattern that keeps a node busy for years.
    #[test]
    fn no_pattern_takes_long() {
        assert!(!fits(&b"*a".repeat(100), &[b"a".repeat(2_000), b"b".to_vec()].concat()));
    }
}
