//! Unpacks a file, and recognises its format by its first bytes.

use super::sink::Sink;
use super::{json, table};
use daemon::input::{self, Encoding};
use flate2::read::MultiGzDecoder;
use std::io::{self, BufRead, Cursor, Read};

/// The beginnings of files that can't be imported, and what to do with them.
const OTHERS: [(&[u8], &str); 6] = [
    (b"PK\x03\x04", "a workbook or a ZIP archive; save it as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "a workbook; save it as CSV"),
    (b"\xfd7zXZ", "compressed with xz; unpack it"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; unpack it"),
    (b"BZh91AY", "compressed with bzip2; unpack it"),
    (b"REDIS00", "a dump of Redis; start a Redis with it, and use --from redis://HOST:PORT"),
];
/// Enough to see the name of the first field. Less than any line of JSON has, so a slow pipe is not kept waiting.
const SIGNIFICANT_BYTES: usize = 10;
const HEAD_BYTES_MAX: u64 = 64 << 10;

/// What the user has said about a file.
#[derive(Clone, Copy, Default)]
pub(super) struct Hints {
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) no_header: bool,
}

/// # Errors
/// One line that says what is wrong, and where.
pub(super) fn read(source: impl Read, Hints { encoding, no_header }: Hints, sink: &Sink) -> Result<(), String> {
    let unreadable = |error| format!("can't read the input: {error}");
    let mut text = unpack(source, encoding).map_err(unreadable)?;
    let (mut head, mut significant) = (Vec::new(), Vec::new());
    for byte in (&mut text).take(HEAD_BYTES_MAX).bytes() {
        head.push(byte.map_err(unreadable)?);
        significant.extend(head.last().filter(|byte| !byte.is_ascii_whitespace()));
        if significant.len() == SIGNIFICANT_BYTES {
            break;
        }
    }
    let is_indented = matches!(head.trim_ascii_start(), [b'{', b'\r' | b'\n', ..]);
    let begins = |text: &str| significant.starts_with(text.as_bytes());
    let is_line = [r#"{"key""#, r#"{"value""#, r#"{"ttl_ms""#, "{'", "{}", "{key:"].into_iter().any(begins);
    let text = Cursor::new(head).chain(text);
    if [r#"{"header""#, r#"{"kvs""#, r#"{"count""#, "[{", "[]", "[[", "[\""].into_iter().any(begins) {
        json::read_documents(text, sink)
    } else if is_indented || begins("{\"") && !is_line {
        json::read_objects(text, sink)
    } else if significant.is_empty() || is_line {
        json::read_lines(text, sink)
    } else if begins("```") {
        Err("line 1 is a Markdown fence; remove the lines with ```".to_owned())
    } else if begins("//") || begins("#") {
        table::read(text, no_header, sink)
            .map_err(|why| format!("{why}; if the file is JSON, remove the comment at its top"))
    } else {
        // A key with a hash tag begins with a brace, too.
        table::read(text, no_header, sink)
    }
}

fn unpack<'a>(source: impl Read + 'a, encoding: Option<&'static Encoding>) -> io::Result<Box<dyn BufRead + 'a>> {
    let (head, source) = input::peek(source, 7)?;
    match OTHERS.iter().find(|(magic, _)| head.starts_with(magic)) {
        Some((_, what)) => Err(io::Error::other(format!("it is {what}"))),
        None if head.starts_with(b"\x1f\x8b") => input::decode(MultiGzDecoder::new(source), encoding),
        None => input::decode(source, encoding),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sink::Found;
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use restore::key_lines::KeyLine;
    use serde_json::value::RawValue;
    use std::collections::BTreeMap;
    use std::io::Write;

    /// The keys, and all remarks.
    fn read_all(source: impl Read, first_number: u64, hints: Hints) -> Result<(Vec<KeyLine>, String), String> {
        let (sender, mut found) = tokio::sync::mpsc::channel(1000);
        read(source, hints, &Sink::new(sender, first_number))?;
        let (mut lines, mut remarks) = (Vec::new(), String::new());
        while let Ok(found) = found.try_recv() {
            match found {
                Found::Key { line, .. } => lines.push(line),
                Found::Remark(remark) => remarks += &remark,
                _ => {}
            }
        }
        Ok((lines, remarks))
    }

    fn keys_from(source: impl Read, first_number: u64) -> Result<Vec<KeyLine>, String> {
        read_all(source, first_number, Hints::default()).map(|(lines, _)| lines)
    }

    fn line(key: impl Into<bytes::Bytes>, value: impl Into<bytes::Bytes>) -> KeyLine {
        KeyLine::new(key.into(), Some(value.into()), None, 0).unwrap()
    }

    fn gzip(text: &str) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn all_formats_are_recognised() {
        for text in [
            "\u{feff}{\"key\":\"n\",\"value\":\"Zoë\",\"ttl_ms\":null}\r\n\r\n{\"key\":\"p\",\"value\":8080}  \r\n",
            r#"[{"key":"n","value":"Zoë"}, {"key":"p","value":"8080"}]"#,
            "{\n \"key\": \"n\",\n \"value\": \"Zoë\"\n}\n{\n \"key\": \"p\",\n \"value\": 8080\n}\n",
            r#"{"header":{"revision":3},"kvs":[{"key":"bg==","version":1,"value":"Wm/Dqw=="},
                {"key":"bw==","value":"MQ==","lease":7},{"key":"cA==","value":"ODA4MA=="}],"count":3}"#,
            r#"[{"key":"n","flags":0,"value":"Wm/Dqw=="},{"Key":"p","Flags":0,"LockIndex":0,"Value":"ODA4MA=="}]"#,
            "key,value\nn,Zoë\np,8080\n",
            "Settings, 2026;;\r\n;;\r\nNote;Value;Key\r\nx;Zoë;n\r\n;;\r\n;\"8080\";p",
            "sep=;\rkey;value\rn;Zoë\rkey;value\rp;8080\r",
            "sep=;\r\nn;Zoë\r\np;8080\r\n",
            "\"SEP=,\"\nn,Zoë\np,8080\n",
            "key, value\nn, Zoë\np, 8080\n",
            "n\tZoë\np\t8080\n",
            "\u{feff}key,value\nn,Zoë\n\u{feff}\"Key\",\"Value\"\np,8080\n",
            "n,Zoë\n\u{feff}p,8080\n",
            "| key | value |\n|:--|--:|\n| n | Zoë |\n| p |  8080 |\n",
            "key | value\n--- | ---\nn | Zoë\np | 8080\n",
            "|key|value|\n|-|-|\n|n|Zoë|\n|p|8080|\n",
            "+-----+-------+\n| key | value |\n+-----+-------+\n| n   | Zoë   |\n| p   | 8080  |\n+-----+-------+\n",
            r#"{"n":"Zoë","p":8080}"#,
            "{\n  \"n\": \"Zoë\",\n  \"p\": \"8080\"\n}\n",
        ] {
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [text.as_bytes(), &utf16, &gzip(text)] {
                assert_eq!(keys_from(saved, 1), Ok(vec![line("n", "Zoë"), line("p", "8080")]), "{text}");
            }
        }
        assert_eq!(keys_from(&br#"{"key":"a","value":{"x": 1}}"#[..], 1), Ok(vec![line("a", r#"{"x":1}"#)]));
    }

    #[test]
    fn mistakes_are_refused_with_their_place() {
        let packed = gzip("key,value\na,1\n");
        for (text, expected) in [
            (&b"{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"val"[..], "line 2 is cut off"),
            (br#"{"key":"a","value":"1","ttl_ms":0}"#, "line 1: the TTL"),
            (br#"[{"key":"a","value":"1"},{"key":"b"}]"#, "entry 2: it has no value"),
            (br#"[{"key":"a","value":"1"}"#, "cut off"),
            (br#"{"count":3,"items":[]}"#, "`items`"),
            (b"key,value\r\n\r\na,\"x\r\ny\"\r\nb,1,5\r\n", "line 5: it has more cells"),
            (b"key,value\na,\"x\nb,2\n", "line 2: a quote"),
            (b"key,value\na,\"x\nb,\"2\"\n", "line 2: a quote"),
            (b"key,value\na\n", "line 2: it has no value"),
            (b"key,value,ttl\na,1,60\n", "line 2: the TTL"),
            (b"key,value,value\na,1,2\n", "twice"),
            (b"key,value\na,Zo\xeb\n", "--encoding"),
            (b"a;1,5\nb;2,5\n", "key and value"),
            (b"```csv\nkey,value\na,1\n```\n", "Markdown"),
            (b"// keys\n{\"key\":\"a\",\"value\":\"1\"}\n", "comment"),
            (b"a,b,c\n", "key and value"),
            (b"key,description\na,what it is\n", "line 1 looks like a header"),
            (b"Settings\nKey;Wert;Notiz\na;1;x\n", "line 2 looks like a header"),
            (b"Setting,Value\na,1\n", "--no-header"),
            (b"name,comment\na,what it is\n", "header"),
            (b"Option | Wert\n--- | ---\na | 1\n", "header"),
            (b"key,value\na,1\nvalue,key\n2,b\n", "line 3: it looks like the header of another table"),
            (b"key,value\na,1\nkey,description\na,what it is\n", "line 3: it looks like the header"),
            (b"| key | value |\n|---|---|\n| a | `1` |\n", "line 3: a cell has Markdown"),
            (b"key,value,ttl_ms\na,1,60.000\n", "line 2: the TTL"),
            (br#"{"key":"a","value":"1","ttl_ms":1.5}"#, "ttl_ms"),
            (br#"{"key":"a","flags":0,"value":"MQ==",}"#, "line 1: trailing comma at column 37"),
            (br#"{"name":"a","value":"1"}"#, "missing field `key`"),
            (br#"{"key":"a","valeu":"1"}"#, "line 1: it has no value"),
            (br#"{"key":"a","value":"1","ttl":0}"#, "line 1: the TTL"),
            (br#"{"key":"a","value":"1","ttl":-5}"#, "the ttl `-5`"),
            (br#"{"key":"a","value":"1","ttl":"soon"}"#, "the ttl `soon`"),
            (br#"{"key":"a","value":"1","ttl":1,"ttl_ms":1000}"#, "only one of"),
            (b"{\"id\":1,\"x\":2}\n{\"id\":2,\"x\":3}\n", "several objects"),
            (br#"{"a":"1","data":{"b":"2"}}"#, "entry 2: the field `data` has"),
            (br#"{"a":null}"#, "entry 1: it has no value"),
            (b"PK\x03\x04", "save it as CSV"),
            (&packed[..packed.len() - 3], "can't read"),
        ] {
            let error = keys_from(text, 1).unwrap_err();
            assert!(error.contains(expected), "{}: {error}", text.escape_ascii());
        }
        assert_eq!(keys_from(&b"{\"key\"\n\xff\n{\"key\":\"a\",\"value\":1}"[..], 3), Ok(vec![line("a", "1")]));
    }

    #[test]
    fn doubtful_rows_are_read_with_a_warning_or_a_flag() {
        let (lines, remarks) = read_all(&b"key,value\na,1\nTotal:,1\n"[..], 1, Hints::default()).unwrap();
        assert!(lines.len() == 2 && remarks.contains("line 3 looks like a row of totals"), "{remarks}");
        let without_header = read_all(&b"key,value\n--,--\n"[..], 1, Hints { no_header: true, encoding: None });
        assert_eq!(without_header, Ok((vec![line("key", "value"), line("--", "--")], String::new())));
        assert_eq!(keys_from(&b"Setting,Value\na,1\n"[..], 2), Ok(vec![line("a", "1")]));
        assert_eq!(keys_from(&b"name,Ann\nkey,secret\n"[..], 1), Ok(vec![line("name", "Ann"), line("key", "secret")]));
        for pandas in ["key,value,ttl_ms\na,1,60000.0\n", r#"[{"key":"a","value":1,"ttl_ms":60000.0}]"#] {
            assert_eq!(
                keys_from(pandas.as_bytes(), 1).unwrap()[0].lifetime,
                Some(types::Lifetime::Milliseconds(60_000))
            );
        }
    }

    #[test]
    fn a_declared_delimiter_decides_between_two() {
        assert_eq!(keys_from(&b"sep=;\na;1,5\nb;2,5\n"[..], 1), Ok(vec![line("a", "1,5"), line("b", "2,5")]));
    }

    #[test]
    fn a_ttl_in_json_counts_in_seconds_and_other_fields_cause_one_warning() {
        let entries = [
            r#"{"key":"a","value":"1","ttl":3600,"owner":"ann"}"#,
            r#"{"TTL":"30m","key":"b","note":[1],"value":"1"}"#,
            r#"{"key":"c","value":"1","ttl":0.3}"#,
            r#"{"key":"d","value":"1","ttl":-1}"#,
        ];
        for text in [entries.join("\n"), format!("[{}]", entries.join(","))] {
            let (lines, remarks) = read_all(text.as_bytes(), 1, Hints::default()).unwrap();
            let expected = [Some(3_600_000), Some(1_800_000), Some(300), None];
            let lifetimes = Vec::from_iter(lines.iter().map(|line| line.lifetime));
            assert_eq!(lifetimes, expected.map(|ms| ms.map(types::Lifetime::Milliseconds)));
            assert!(remarks.matches("warning").count() == 1 && remarks.contains("`owner`"), "{remarks}");
        }
    }

    /// The ways in which `jq` prints entries: `-c '.[]'`, `'.[]'`, `-c .`, and the last two with sorted fields.
    fn as_jq_prints(entries: &[&str]) -> [String; 5] {
        let sorted = entries.iter().map(|entry| {
            let fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(entry).unwrap();
            serde_json::to_string(&fields).unwrap()
        });
        let (lines, sorted) = (entries.join("\n"), Vec::from_iter(sorted));
        let indented = lines.replace("{\"", "{\n  \"");
        [lines, indented, format!("[{}]", entries.join(",")), sorted.join("\n"), format!("[{}]", sorted.join(","))]
    }

    #[test]
    fn entries_of_other_stores_are_decoded_in_every_container() {
        for entry in [
            r#"{"key":"port","flags":0,"value":"NTQzMg=="}"#,
            r#"{"key":"port","flags":1.8446744073709552e+19,"value":"NTQzMg=="}"#,
            r#"{"LockIndex":0,"Key":"port","Flags":0,"Value":"NTQzMg==","CreateIndex":7,"ModifyIndex":7}"#,
            r#"{"Key":"port","Value":"NTQzMg==","ModifyIndex":7}"#,
            r#"{"key":"cG9ydA==","create_revision":2,"mod_revision":2,"version":1,"value":"NTQzMg=="}"#,
            r#"{"key":"cG9ydA==","create_revision":"2","version":"1","value":"NTQzMg==","lease":"0"}"#,
            r#"{"key":"cG9ydA==","modRevision":"2","value":"NTQzMg==","lease":null}"#,
        ] {
            let leased = r#"{"key":"bWU=","mod_revision":3,"value":"MQ==","lease":7.587883e+18}"#;
            for text in as_jq_prints(&[entry, r#"{"key":"port","value":"5432"}"#, leased, entry]) {
                let (lines, remarks) = read_all(text.as_bytes(), 1, Hints::default()).unwrap();
                assert_eq!(lines, vec![line("port", "5432"); 3], "{text}");
                assert!(!remarks.contains("warning"), "{text}: {remarks}");
            }
        }
        let empty = [r#"{"key":"YQ==","mod_revision":2}"#, r#"{"Key":"a","Flags":0,"Value":null}"#];
        for text in as_jq_prints(&empty) {
            let (lines, remarks) = read_all(text.as_bytes(), 1, Hints::default()).unwrap();
            assert!(lines == vec![line("a", ""); 2] && remarks.contains("--keys-only"), "{text}: {remarks}");
        }
    }

    #[test]
    fn a_marked_entry_that_is_not_encoded_is_refused() {
        for (entry, expected) in [
            (r#"{"key":"host","flags":0,"value":"db.internal"}"#, "`flags` like an entry of Consul, but its value"),
            (r#"{"key":"app/x","mod_revision":2,"value":"MQ=="}"#, "`mod_revision` like an entry of etcd, but its key"),
            (r#"{"key":"YQ==","mod_revision":2,"value":[1]}"#, "its value is not base64"),
            (r#"{"key":"a","flags":0}"#, "it has no value"),
        ] {
            for text in as_jq_prints(&[entry]) {
                let error = keys_from(text.as_bytes(), 1).unwrap_err();
                assert!(error.contains(expected), "{text}: {error}");
            }
        }
    }

    #[test]
    fn other_fields_cause_a_warning_and_never_change_the_format() {
        for entry in [
            r#"{"key":"port","value":"5432","ttl":60,"flags":["beta"]}"#,
            r#"{"key":"port","value":"5432","ttl":60,"flags":null,"version":3,"revision":4}"#,
            r#"{"key":"port","value":5432,"ttl":60,"flags":0}"#,
            r#"{"key":"port","value":"NTQzMg==","ttl":60,"flags":0,"owner":"ann"}"#,
            r#"{"key":"cG9ydA==","value":"NTQzMg==","ttl_ms":60000,"mod_revision":2,"owner":"ann"}"#,
        ] {
            for text in as_jq_prints(&[entry]) {
                let (lines, remarks) = read_all(text.as_bytes(), 1, Hints::default()).unwrap();
                assert_eq!(
                    lines,
                    [KeyLine::new("port".into(), Some("5432".into()), Some(60_000), 0).unwrap()],
                    "{text}"
                );
                assert!(remarks.contains("warning: fields other than"), "{text}: {remarks}");
            }
        }
    }

    #[test]
    fn a_mark_without_a_number_is_named_if_the_value_may_be_encoded() {
        for (value, is_named) in [("NTQzMg==", true), ("db.internal", false)] {
            let text = format!(r#"{{"key":"a","flags":null,"value":"{value}"}}"#);
            let (lines, remarks) = read_all(text.as_bytes(), 1, Hints::default()).unwrap();
            assert_eq!((lines, remarks.contains("`flags` is not a number")), (vec![line("a", value)], is_named));
        }
    }

    #[test]
    fn no_format_reads_an_endless_value() {
        for beginning in [r#"{"key":""#, r#"[{"key":""#, "key,value\na,"] {
            let error = keys_from(beginning.as_bytes().chain(io::repeat(b'x')), 1).unwrap_err();
            assert!(error.contains("limit"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn an_export_reads_back(keys in vec((vec(any::<u8>(), 1..9), any::<String>(), proptest::option::of(1..u64::MAX)), 0..5)) {
            let new = |(key, value, ttl): (Vec<u8>, String, _)| KeyLine::new(key.into(), Some(value.into()), ttl, 0).unwrap();
            let lines: Vec<KeyLine> = keys.into_iter().map(new).collect();
            let text: String = lines.iter().map(KeyLine::to_line).collect();
            prop_assert_eq!(keys_from(text.as_bytes(), 1), Ok(lines));
        }

        #[test]
        fn a_table_reads_back(rows in vec(("a[ a,;\t\"é]{0,5}", "[ a,;\t\"\r\né]{0,6}"), 0..5), delimiter in "[,;\t]") {
            let mut table = csv::WriterBuilder::new().delimiter(delimiter.as_bytes()[0]).from_writer(Vec::new());
            table.write_record(["key", "value"]).unwrap();
            rows.iter().for_each(|(key, value)| table.write_record([key, value]).unwrap());
            let lines = rows.into_iter().map(|(key, value)| line(key, value)).collect();
            prop_assert_eq!(keys_from(&table.into_inner().unwrap()[..], 1), Ok(lines));
        }
    }
}
