//! Files of each format, as people and programs write them.

use super::super::choices::{Choices, Origin, Spaces, Totals};
use super::super::sink::Found;
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use restore::key_lines::KeyLine;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::Write;

/// The keys, and all remarks and gaps.
type Outcome = Result<(Vec<KeyLine>, String), String>;

fn read_all(source: impl Read, first_number: u64, hints: &Hints) -> Outcome {
    read_with(source, first_number, hints, Choices::default())
}

fn keys_with(text: &str, choices: Choices) -> Result<Vec<KeyLine>, String> {
    read_with(text.as_bytes(), 1, &Hints::default(), choices).map(|(lines, _)| lines)
}

fn assert_refused(text: &str, words: &str) {
    let outcome = keys_from(text.as_bytes(), 1);
    assert!(outcome.as_ref().is_err_and(|why| why.contains(words)), "{text}: {outcome:?}");
}

fn read_with(source: impl Read, first_number: u64, hints: &Hints, choices: Choices) -> Outcome {
    let (sender, mut found) = tokio::sync::mpsc::channel(1000);
    read(source, hints, &Sink::new(sender, first_number, choices))?;
    let (mut lines, mut remarks) = (Vec::new(), String::new());
    while let Ok(found) = found.try_recv() {
        match found {
            Found::Key { line, .. } => lines.push(line),
            Found::Remark(remark) => remarks += &remark,
            Found::Gap(gap) => remarks += &format!("gap: {gap}"),
            _ => {}
        }
    }
    Ok((lines, remarks))
}

fn keys_from(source: impl Read, first_number: u64) -> Result<Vec<KeyLine>, String> {
    read_all(source, first_number, &Hints::default()).map(|(lines, _)| lines)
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
        r#"[{"key":"n","flags":0,"value":"Wm/Dqw=="},{"key":"p","flags":0,"value":"ODA4MA==","namespace":"a"}]"#,
        r#"[{"Key":"n","ModifyIndex":7,"Value":"Wm/Dqw=="},{"Key":"p","Flags":0,"LockIndex":0,"Value":"ODA4MA=="}]"#,
        "key,value\nn,Zoë\np,8080\n",
        "Settings, 2026;;\r\n;;\r\nNote;Value;Key\r\nx;Zoë;n\r\n;;\r\n;\"8080\";p",
        "sep=;\rkey;value\rn;Zoë\rkey;value\rp;8080\r",
        "key, value\nn, Zoë\np, 8080\n",
        "Settings, 2026\nkey,value\nn,Zoë\np,8080\n",
        "\u{feff}key,value\nn,Zoë\n\u{feff}\"Key\",\"Value\"\np,8080\n",
        "| key | value |\n|:--|--:|\n| n | Zoë |\n| p |  8080 |\n",
        "key | value\n--- | ---\nn | Zoë\np | 8080\n",
        "|key|value|\n|-|-|\n|n|Zoë|\n|p|8080|\n",
        "+-----+-------+\n| key | value |\n+-----+-------+\n| n   | Zoë   |\n| p   | 8080  |\n+-----+-------+\n",
        r#"{"n":"Zoë","p":8080}"#,
        "n=Zoë\np=8080",
        "# a, b\r\n\r\nexport n = 'Zoë' # who\r\n\u{feff}p=\"8080\"\r\n",
        "n=Zoë\t # who\rp=8080 \r",
        "{\n  \"n\": \"Zoë\",\n  \"p\": \"8080\"\n}\n",
    ] {
        let marked = format!("\u{feff}{}", text.trim_start_matches('\u{feff}'));
        let utf16: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes(), &utf16, &gzip(text)] {
            assert_eq!(keys_from(saved, 1), Ok(vec![line("n", "Zoë"), line("p", "8080")]), "{text}");
        }
    }
    for text in
        ["sep=;\r\np;8080\r\nn;Zoë\r\n", "\"SEP=,\"\np,8080\nn,Zoë\n", "p\t8080\nn\tZoë\n", "p,8080\n\u{feff}n,Zoë\n"]
    {
        assert_eq!(keys_from(text.as_bytes(), 1), Ok(vec![line("p", "8080"), line("n", "Zoë")]), "{text}");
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
        (b"key,value\na,Zo\xeb\n", "line 2: it is not valid UTF-8; name its encoding"),
        (b"key,value\r\na,1\r\nb,Zo\xeb\r\n", "line 3: it is not valid UTF-8"),
        (b"key,value\ra,1\rb,Zo\xeb\r", "line 3: it is not valid UTF-8"),
        (b"[{\"key\":\"a\",\n\"value\":\"Zo\xeb\"}]", "line 2: it is not valid UTF-8"),
        (b"\xff\xfea\0,\0\0\xd8b\0", "line 1: it is not valid UTF-16LE"),
        (b"a\0,\x001\0", "--encoding utf-16le"),
        (b"\0a\0,\x001", "--encoding utf-16be"),
        (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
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
        (b"a=1\n\n[section]\n", "line 3: it is not NAME=value"),
        (b"a='x\ny'\nb=\"x\nc=\"y\"\n", "line 3: a quote is not closed"),
        (b"a='x\n", "line 1: a quote is not closed"),
        (b"a=1\nurl=\"http://${a}\"\n", "line 2: the value refers to a variable"),
        (b"a=$(date)\n", "line 1: the value refers"),
        (b"a=Zo\xeb\n", "--encoding"),
        (b"sku,price,stock\na,1,2\n", "--key-column"),
        (b"PK\x03\x04", "save it as CSV"),
        (&packed[..packed.len() - 3], "can't read"),
    ] {
        let error = keys_from(text, 1).unwrap_err();
        assert!(error.contains(expected), "{}: {error}", text.escape_ascii());
    }
    assert_eq!(keys_from(&b"{\"key\"\n?\n{\"key\":\"a\",\"value\":1}"[..], 3), Ok(vec![line("a", "1")]));
}

#[test]
fn a_first_row_that_may_be_a_header_is_refused() {
    for first in ["sku,price", "SKU;Net price", "country\t2024", "Prices;", "name,Ann", "Price list\nsku,price/kg"] {
        let delimiter = first.chars().find(|it| ",;\t".contains(*it)).unwrap();
        let text = format!("{first}\n\nA-1{delimiter}4\nA-2{delimiter}5\n");
        let next_line = first.lines().count() as u64 + 1;
        assert_refused(&text, &format!("--from-line {next_line} to skip it, or --no-header"));
        assert_eq!(keys_from(text.as_bytes(), next_line), Ok(vec![line("A-1", "4"), line("A-2", "5")]), "{text}");
    }
    assert_refused("sku,price\na,1\nsku,price\nb,2\n", "may be a header");
    for data in
        ["a,-1.5\nb,x", "FR,EUR\nDE,EUR", "db/host,x\ndb/user,y", "7,Ann\n8,Bob", "a,TRUE\nb,x", "a,http://x\nb,y"]
    {
        assert_eq!(keys_from(data.as_bytes(), 1).map(|lines| lines.len()), Ok(2), "{data}");
    }
}

#[test]
fn totals_are_refused_unless_a_flag_settles_them() {
    let totals = |totals| Choices { totals: Some(totals), ..Choices::default() };
    for last in ["Total:,1,", "TOTAL (1 item),1,", "Europe Total,=SUM(B2),", "Summe,,1", ",1,Grand total"] {
        let text = format!("key,value,note\na,1,\n{last}\n");
        assert_refused(&text, "--totals skip");
        assert_eq!(keys_with(&text, totals(Totals::Skip)), Ok(vec![line("a", "1")]), "{text}");
    }
    assert_eq!(keys_with("key,value\ntotal,9\n", totals(Totals::Keep)), Ok(vec![line("total", "9")]));
    let ordinary = "key,value\ntotal_users,9\nstats/total,9\nsum,on\n";
    assert_eq!(keys_from(ordinary.as_bytes(), 1).map(|lines| lines.len()), Ok(3));
}

#[test]
fn spaces_around_a_cell_are_refused_unless_a_flag_settles_them() {
    let (text, spaces) = ("key,value\na , 1\n", |spaces| Choices { spaces: Some(spaces), ..Choices::default() });
    assert_refused(text, "--spaces trim");
    assert_refused("key,value\na,1 \n", "--spaces trim");
    assert_eq!(keys_from(&b"key,value\n\"a \",\" 1\"\n"[..], 1), Ok(vec![line("a ", " 1")]));
    assert_eq!(keys_with(text, spaces(Spaces::Trim)), Ok(vec![line("a", "1")]));
    assert_eq!(keys_with(text, spaces(Spaces::Keep)), Ok(vec![line("a ", " 1")]));
}

/// Guards against keys that are dropped as titles, because the file was sorted with its header.
#[test]
fn a_key_above_the_header_is_refused() {
    let text = "a,1\nkey,value\nz,2\n";
    assert_refused(text, "line 1: it may be a title, or a key above the header; give --from-line 2");
    assert_eq!(keys_from(text.as_bytes(), 2), Ok(vec![line("z", "2")]));
}

#[test]
fn unusual_rows_are_read_as_they_are_meant() {
    let without_header = read_all(&b"key,value\n--,--\n"[..], 1, &Hints { no_header: true, ..Hints::default() });
    assert_eq!(without_header, Ok((vec![line("key", "value"), line("--", "--")], String::new())));
    assert_eq!(keys_from(&b"Setting,Value\na,1\n"[..], 2), Ok(vec![line("a", "1")]));
    let no_header = Hints { no_header: true, ..Hints::default() };
    assert_eq!(
        read_all(&b"name,Ann\nkey,secret\n"[..], 1, &no_header).map(|it| it.0),
        Ok(vec![line("name", "Ann"), line("key", "secret")])
    );
    for pandas in ["key,value,ttl_ms\na,1,60000.0\n", r#"[{"key":"a","value":1,"ttl_ms":60000.0}]"#] {
        assert_eq!(keys_from(pandas.as_bytes(), 1).unwrap()[0].lifetime, Some(types::Lifetime::Milliseconds(60_000)));
    }
}

fn named(key: &str, value: &str) -> Hints {
    let column = |name: &str| Some(name.to_owned()).filter(|name| !name.is_empty());
    Hints { columns: Columns { key_column: column(key), value_column: column(value) }, ..Hints::default() }
}

#[test]
fn named_columns_win_over_the_usual_ones() {
    for (text, key, value) in [
        ("Prices\nStock;SKU;Net price (€)\n7;a;1\nStock;SKU;Net price (€)\n", "sku", "net_price"),
        ("key,value,id,old\nx,y,a,1\n", "id", "old"),
        ("key,value\n1,a\n", "value", "key"),
        ("name,price\na,1\n", "", "price"),
        ("id,name\na,1\n", "id", "name"),
        ("id,value\na,1\n", "id", ""),
        ("key,ttl\na,1\n", "", "ttl"),
    ] {
        let lines = read_all(text.as_bytes(), 1, &named(key, value)).map(|(lines, _)| lines);
        assert_eq!(lines, Ok(vec![line("a", "1")]), "{text}");
    }
    for (text, expected) in [
        ("Prices\nsku;cost;stock\na;1;2\n", "line 2 has `sku,cost,stock`"),
        ("a,1\nb,2\n", "no row names both columns `sku` and `price`"),
        ("sku,price,Price\na,1,2\n", "twice"),
        (r#"[{"sku":"a","price":1}]"#, "are for tables"),
    ] {
        let error = read_all(text.as_bytes(), 1, &named("sku", "price")).unwrap_err();
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn values_of_a_dotenv_file_are_read_as_programs_read_them() {
    for (written, meant) in [
        ("", ""),
        ("'' # none", ""),
        ("#fff", "#fff"),
        ("a#b=c, d  # e", "a#b=c, d"),
        (r"C:\new", r"C:\new"),
        (r#""a\n\"b\" # \\ \d""#, "a\n\"b\" # \\ \\d"),
        (r#""\a\b\f\r\t\v\\" # c"#, "\x07\x08\x0c\r\t\x0b\\"),
        (r#"'$a $$ $(b) \$ \n \"'"#, r#"$a $$ $(b) \$ \n \""#),
        (r"'k9\'#Zq7'", "k9'#Zq7"),
        (r"'it\'s' # it's", "it's"),
        ("'one\\'\nb=2\\\n'", "one'\nb=2\\\n"),
        ("\"one\r\n\r\n# two\r\nb=3\"", "one\n\n# two\nb=3"),
        ("5$", "5$"),
        ("$5\t # price", "$5"),
    ] {
        let read = read_all(format!("a={written}\nz=1\n").as_bytes(), 1, &Hints::default());
        assert_eq!(read, Ok((vec![line("a", meant), line("z", "1")], String::new())), "{written}");
    }
    assert_eq!(keys_from(&b"a=\"${x}\nb=2\"\nc=3\n"[..], 2), Ok(vec![line("c", "3")]));
}

/// Guards against a password that is stored as one program reads it, while its owner uses the other.
#[test]
fn values_that_programs_read_differently_are_refused() {
    let backslashes = [r"'a\\b'", r"'C:\dir\'", r#""it\'s""#, r#""\$5""#, r#""\0123""#];
    let dollars = ["pa$word", "a$$1", r#""$_a""#, r#""\\$a""#, "'${a}'", "${a", "$(a)"];
    let comments = [" # none", "5\t# five", "5\u{a0}#\u{a0}pasted from a web page"];
    for written in backslashes.into_iter().chain(dollars).chain(comments) {
        let error = read_all(format!("a={written}\nz=1\n").as_bytes(), 1, &Hints::default()).unwrap_err();
        assert!(error.contains("line 1"), "{written}: {error}");
    }
}

#[test]
fn a_text_that_may_be_a_table_or_variables_needs_a_flag_or_a_name() {
    let text = &b"cn=ann,1\ncn=bob,2\n"[..];
    assert!(keys_from(text, 1).unwrap_err().contains("give --dotenv for variables, or --no-header"));
    for hints in [Hints { no_header: true, ..Hints::default() }, Hints { is_table: true, ..Hints::default() }] {
        assert_eq!(read_all(text, 1, &hints).unwrap().0, [line("cn=ann", "1"), line("cn=bob", "2")]);
    }
    let (lines, _) = read_all(text, 1, &Hints { is_dotenv: true, ..Hints::default() }).unwrap();
    assert_eq!(lines, [line("cn", "ann,1"), line("cn", "bob,2")]);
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
        let (lines, remarks) = read_all(text.as_bytes(), 1, &Hints::default()).unwrap();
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
        r#"{"LockIndex":0,"Key":"port","Flags":0,"Value":"NTQzMg==","CreateIndex":7,"ModifyIndex":7}"#,
        r#"{"Key":"port","Value":"NTQzMg==","ModifyIndex":7}"#,
        r#"{"key":"cG9ydA==","create_revision":2,"mod_revision":2,"version":1,"value":"NTQzMg=="}"#,
        r#"{"key":"cG9ydA==","create_revision":"2","version":"1","value":"NTQzMg==","lease":"0"}"#,
        r#"{"key":"cG9ydA==","modRevision":"2","value":"NTQzMg==","lease":null}"#,
    ] {
        let leased = r#"{"key":"bWU=","mod_revision":3,"value":"MQ==","lease":7.587883e+18}"#;
        for text in as_jq_prints(&[entry, r#"{"key":"port","value":"5432"}"#, leased, entry]) {
            let (lines, remarks) = read_all(text.as_bytes(), 1, &Hints::default()).unwrap();
            assert_eq!(lines, vec![line("port", "5432"); 3], "{text}");
            assert!(!remarks.contains("warning"), "{text}: {remarks}");
        }
    }
    let empty = [r#"{"key":"YQ==","mod_revision":2}"#, r#"{"Key":"a","ModifyIndex":2,"Value":null}"#];
    for text in as_jq_prints(&[empty[0], empty[1], r#"{"key":"Yg==","mod_revision":2,"value":"MQ=="}"#]) {
        assert_eq!(keys_from(text.as_bytes(), 1), Ok(vec![line("a", ""), line("a", ""), line("b", "1")]), "{text}");
    }
}

fn entries_of(origin: Origin) -> Choices {
    Choices { entries: Some(origin), ..Choices::default() }
}

#[test]
fn flags_alone_mean_consul_only_in_its_whole_export() {
    let entry = r#"{"key":"port","flags":1.8446744073709552e+19,"value":"NTQzMg=="}"#;
    let [lines, indented, export, sorted_lines, sorted_array] = as_jq_prints(&[entry]);
    assert_eq!(keys_from(export.as_bytes(), 1), Ok(vec![line("port", "5432")]));
    assert_eq!(keys_with(&export, entries_of(Origin::Plain)), Ok(vec![line("port", "NTQzMg==")]));
    let with_more = r#"[{"key":"port","flags":0,"value":"NTQzMg==","owner":"ann"}]"#.to_owned();
    for text in [lines, indented, sorted_lines, sorted_array, with_more] {
        assert_refused(&text, "give --entries consul to decode base64, or --entries plain");
        assert_eq!(keys_with(&text, entries_of(Origin::Consul)), Ok(vec![line("port", "5432")]), "{text}");
        assert_eq!(keys_with(&text, entries_of(Origin::Plain)), Ok(vec![line("port", "NTQzMg==")]), "{text}");
    }
    let own = r#"{"key":"mode","value":"fast"}"#;
    assert_refused(&format!("[{entry},{own}]"), "entry 2 differs");
    assert_refused(&format!("[{own},{entry}]"), "entry 2: only `flags`");
}

/// Guards against the output of `--keys-only`, which would empty the values that exist.
#[test]
fn an_input_without_any_value_is_refused() {
    let (bare, full) = (r#"{"key":"YQ==","mod_revision":2}"#, r#"{"key":"Yg==","mod_revision":2,"value":"MQ=="}"#);
    let answer = |entry: &str| format!(r#"{{"header":{{}},"kvs":[{entry}],"count":1}}"#);
    for text in as_jq_prints(&[bare]).into_iter().chain([answer(bare)]) {
        assert_refused(&text, "without --keys-only, or give --empty-values");
        assert_eq!(keys_with(&text, Choices { empty_values: true, ..Choices::default() }), Ok(vec![line("a", "")]));
    }
    assert_refused(&(answer(bare) + &answer(full)), "--keys-only");
    assert_refused("key,value,note\na,,x\nb,,y\n", "--empty-values");
    assert_eq!(keys_from(&b"key,value\na,\nb,1\n"[..], 1), Ok(vec![line("a", ""), line("b", "1")]));
}

#[test]
fn an_input_that_lacks_data_has_a_gap() {
    let page = |count: u64| {
        let entry = r#"{"key":"YQ==","value":"MQ=="}"#;
        format!(r#"{{"header":{{}},"kvs":[{entry}],"more":{},"count":{count}}}"#, count > 1)
    };
    for (text, has_gap) in [
        (page(2), true),
        (page(3) + &page(1), true),
        (" \n".to_owned(), true),
        (page(1), false),
        (page(3) + &page(2) + &page(1), false),
        ("[]".to_owned(), false),
    ] {
        let (_, remarks) = read_all(text.as_bytes(), 1, &Hints::default()).unwrap();
        assert_eq!(remarks.contains("gap: "), has_gap, "{text}");
    }
}

#[test]
fn a_marked_entry_that_is_not_encoded_is_refused() {
    for (entry, expected) in [
        (r#"{"key":"host","LockIndex":0,"value":"db.internal"}"#, "`LockIndex` like an entry of Consul, but its value"),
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
        r#"{"key":"port","value":"5432","ttl":60,"flags":"none","version":3,"revision":4}"#,
        r#"{"key":"port","value":5432,"ttl":60,"flags":0}"#,
        r#"{"key":"port","value":"NTQzMg==","ttl":60,"ModifyIndex":7,"owner":"ann"}"#,
        r#"{"key":"cG9ydA==","value":"NTQzMg==","ttl_ms":60000,"mod_revision":2,"owner":"ann"}"#,
    ] {
        for text in as_jq_prints(&[entry]) {
            let (lines, remarks) = read_all(text.as_bytes(), 1, &Hints::default()).unwrap();
            assert_eq!(lines, [KeyLine::new("port".into(), Some("5432".into()), Some(60_000), 0).unwrap()], "{text}");
            assert!(remarks.contains("warning: fields other than"), "{text}: {remarks}");
        }
    }
}

#[test]
fn a_mark_that_is_null_is_refused_if_the_value_may_be_encoded() {
    assert_refused(r#"{"key":"a","flags":null,"value":"NTQzMg=="}"#, "--entries consul");
    let text = r#"{"key":"YQ==","mod_revision":null,"value":"MQ=="}"#;
    assert_refused(text, "--entries etcd");
    assert_eq!(keys_with(text, entries_of(Origin::Etcd)), Ok(vec![line("a", "1")]));
    assert_eq!(keys_from(&br#"{"key":"a","flags":null,"value":"db.local"}"#[..], 1), Ok(vec![line("a", "db.local")]));
}

#[test]
fn no_format_reads_an_endless_value() {
    for beginning in [r#"{"key":""#, r#"[{"key":""#, "key,value\na,", "a=1\nb="] {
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
        let text = String::from_utf8(table.into_inner().unwrap()).unwrap();
        prop_assert_eq!(keys_with(&text, Choices { spaces: Some(Spaces::Keep), empty_values: true, ..Choices::default() }), Ok(lines));
    }
}
