//! The files that `dhtctl txn` and `dhtctl batch` read.

use crate::{Target, parsers, transaction_file};

pub(super) const TARGET: Target = Target { name: "transaction_files", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let lines = "# both at once\nif a = 10\nif \"b c\" absent\nif d version 7\nset a \"5\\n\"\ndelete d\nfence l:7\nelse\nget a\n";
    let json = r#"{"if": [{"key": "a", "value": "10"}, {"key": {"base64": "/w=="}, "version": 7}, {"key": "b", "absent": true}],
        "then": [{"set": "a", "value": "5"}, {"delete": "b"}], "else": [{"get": "a"}], "fence": "l:7"}"#;
    vec![lines.into(), json.into()]
}

fn check(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Ok((transaction, _)) = transaction_file::parse(&text) {
        let _invalid = transaction.check();
    }
    let _batch: Vec<_> = text.lines().map(parsers::line).collect();
}
