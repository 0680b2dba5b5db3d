//! What is read from files as people and programs save them.

use proptest::collection::btree_map;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

use super::*;
use crate::fuzzing::written;

const LINES: &str = "city\tOslo\nfull name\t Kari  Nordmann \nname\tBjørn\n";
const SPACES: &str = "city Oslo\nname Bjørn Ærlig\n";
const JSON: &str =
    "{\"key\": \"city\", \"value\": \"Oslo\"}\n{\"name\": \"Bjørn\", \"count\": 1.50, \"on\": true}\n";
const CSV: &str = "key,value\ncity,Oslo\n\"full, name\",\"say \"\"hi\"\"\"\nname, Bjørn \n";
const BARE_CSV: &str = "city,Oslo\nfull name,Kari Nordmann\n";
const DPKG: &str = "Package: apt\nVersion: 2.9\n\nPackage: bash\nVersion: 5.2-1\n";

fn recognised(text: impl AsRef<[u8]>) -> Input {
    read(text.as_ref().to_vec(), None).unwrap()
}

fn pairs(expected: &[(&str, &str)]) -> Pairs {
    expected
        .iter()
        .map(|(key, value)| ((*key).to_owned(), Bytes::copy_from_slice(value.as_bytes())))
        .collect()
}

fn utf_16(text: &str, mark: [u8; 2], bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    mark.into_iter().chain(text.encode_utf16().flat_map(bytes)).collect()
}

/// The text as other systems save it. Line endings inside a CSV field stay as they are.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("byte-order mark", [b"\xef\xbb\xbf", text.as_bytes()].concat()),
        ("UTF-16, low byte first", utf_16(text, [0xff, 0xfe], u16::to_le_bytes)),
        ("UTF-16, high byte first", utf_16(text, [0xfe, 0xff], u16::to_be_bytes)),
    ]
}

#[test]
fn a_file_gives_the_same_however_it_is_saved() {
    for text in [LINES, SPACES, JSON, CSV, BARE_CSV, DPKG] {
        let clean = recognised(text);
        assert!(clean.pairs.len() >= 2, "{clean:?}");
        let others = [
            ("CR LF", text.replace('\n', "\r\n")),
            ("CR", text.replace('\n', "\r")),
            ("both", text.replacen('\n', "\r\n", 1)),
            ("no end of the last line", text.trim_end_matches('\n').to_owned()),
            ("blank lines", format!("\n  \n{text}\n   \n\n")),
        ];
        let others = others.into_iter().map(|(name, text)| (name, text.into_bytes()));
        for (name, text) in saved(text).into_iter().chain(others) {
            assert_eq!(recognised(&text), clean, "{name}: {:?}", String::from_utf8_lossy(&text));
        }
    }
}

#[test]
fn each_format_is_recognised_and_its_values_stay_as_they_are_written() {
    for (text, expected) in [
        (LINES, &[("city", "Oslo"), ("full name", " Kari  Nordmann "), ("name", "Bjørn")][..]),
        (SPACES, &[("city", "Oslo"), ("name", "Bjørn Ærlig")]),
        (JSON, &[("city", "Oslo"), ("name", "Bjørn"), ("count", "1.50"), ("on", "true")]),
        (CSV, &[("city", "Oslo"), ("full, name", "say \"hi\""), ("name", " Bjørn ")]),
        (BARE_CSV, &[("city", "Oslo"), ("full name", "Kari Nordmann")]),
        (DPKG, &[("apt", "2.9"), ("bash", "5.2-1")]),
        // A list of objects, and one object over several lines.
        ("[\n {\"a\": \"1\"},\n {\"key\": \"b\", \"value\": 2}\n]", &[("a", "1"), ("b", "2")]),
        ("{\n\t\"a\": \"1\",\n\t\"b\": \"x\\ny\"\n}\n", &[("a", "1"), ("b", "x\ny")]),
        (
            "{\"Key\": \"a\", \"Value\": \"1\"}\n{\"Key\": \"b\", \"Value\": \"2\"}\n",
            &[("a", "1"), ("b", "2")],
        ),
        // As spreadsheets save it.
        ("Value;Key\r\nOslo;city\r\n\"a\nb\";\"c;d\"\r\n;\r\n", &[("city", "Oslo"), ("c;d", "a\nb")]),
        ("city;Oslo, Norway\nsize;5\"\n", &[("city", "Oslo, Norway"), ("size", "5\"")]),
        // Brackets and commas that belong to lines.
        ("{user1}:name Kari\n[1] one\n", &[("{user1}:name", "Kari"), ("[1]", "one")]),
        ("greeting Hello, world\n", &[("greeting", "Hello, world")]),
        ("{\"a\":\t1}\nkey,value\tx\n", &[("{\"a\":", "1}"), ("key,value", "x")]),
    ] {
        assert_eq!(recognised(text).pairs, pairs(expected), "{text:?}");
    }
    let title = read(b"Report,1\n,\nkey,value\na,1\n".to_vec(), Some(InputFormat::Csv)).unwrap_err();
    assert!(title.line == 3 && title.reason.contains("the header must be the first line"), "{title}");
    let tabs = read(b"key\tvalue\n\"a\tb\"\tc\n".to_vec(), Some(InputFormat::Csv)).unwrap();
    assert_eq!(tabs, pairs(&[("a\tb", "c")]).into());
}

#[test]
fn what_no_format_fits_is_refused_with_its_line_and_the_cause() {
    for (text, line, cause) in [
        ("a 1\nnothing\n", 2, "no tab or space ends the key"),
        ("<html>\n", 1, "no tab or space ends the key"),
        ("a 1\n b 2\n", 2, "the key is empty"),
        ("a 1\n{\"key\": \"b\"}\n", 2, "looks like JSON"),
        ("a 1\rb 2\nc 3\n", 1, "carriage return"),
        ("city,New York\nname,Kari Nordmann\n", 1, "--format csv or --format lines"),
        // JSON.
        ("{\"a\": 1}\n\n{\"b\": }\n", 3, "this is not JSON: expected value"),
        ("{'a': 1}\n", 1, "this is not JSON: key must be a string"),
        ("{\"a\": 1}\n{\"b\": ", 2, "this is not JSON: EOF"),
        ("{\"a\": 1}\n{\"b\": null}\n", 2, "`b` is null"),
        ("{\"a\": {\"b\": 1}}\n", 1, "`a` is an object"),
        ("[{\"a\": 1},\n 7]\n", 2, "found a number instead of an object"),
        ("{\"a\": \"\\ud800\"}\n", 1, "this is not JSON: "),
        ("{\"key\": \"a\"}\n", 1, "must have both and nothing else"),
        ("{\"key\": \"a\", \"value\": 1, \"note\": 2}\n", 1, "this one has `key`, `note`, `value`"),
        ("{\"id\": 1, \"city\": \"a\"}\n{\"id\": 2, \"city\": \"b\"}\n", 2, "look like table rows"),
        ("{\"\": 1}\n", 1, "the key is empty"),
        // CSV.
        ("key,value\na,1\n\nb,2,3\n", 4, "found 3 columns instead of 2"),
        ("key,value\na,1\nb\n", 3, "a column is missing"),
        ("city,Oslo\nplace,Oslo, Norway\n", 2, "read as CSV, found 3 columns"),
        ("key,value\r\na,\"x\r\ny\"\r\nb,\"2\r\nc,3\r\n", 4, "quotes must enclose a whole field"),
        ("key,value\na, \"b\"\n", 2, "quotes must enclose a whole field"),
        ("key, value\na, b\n", 1, "a space after the separator"),
        ("Report,\n,\nkey,value\na,1\n", 3, "looks like a CSV header"),
        ("Report,\n,\na,1\n", 1, "remove it if it is a title"),
        ("a,b;c\n", 1, "the separator could be"),
        ("key,value\n,1\n", 2, "the key is empty"),
    ] {
        let error = read(text.as_bytes().to_vec(), None).unwrap_err();
        assert!(error.line == line && error.reason.contains(cause), "{text:?}: {error}");
    }
    for (bytes, line, cause) in [
        (&b"{\"a\": 1}\n{\"b\": \"\xe4\"}\n"[..], 2, "save the file as UTF-8"),
        (b"key,value\na,\xe4\n", 2, "save the file as UTF-8"),
        (b"a 1\n\xe4 2\n", 2, "the key is not UTF-8"),
        (b"a\0 \x001\0\n\0", 1, "without a byte-order mark"),
        (b"\xff\xfe\0\0a\0\0\0", 1, "UTF-32"),
        (b"\xff\xfea\0\n\0\0\xd8", 2, "not valid UTF-16"),
        (b"\xff\xfea\0\n\0b", 2, "is it complete?"),
    ] {
        let error = read(bytes.to_vec(), None).unwrap_err();
        assert!(error.line == line && error.reason.contains(cause), "{bytes:?}: {error}");
    }
}

#[test]
fn lines_that_may_be_meant_otherwise_are_read_and_named() {
    for (text, note) in [
        (&b"key\tvalue\na\t1\n"[..], "line 1: `key` and `value` are imported as a pair"),
        (b"Report\t\na\t1\n", "line 1: the value is empty"),
        (b"a\t1\n\"b\"\t\"2\"\n", "line 2: the quotes"),
        (b"# exported today\na 1\n", "line 1: this is imported as a key"),
        (b"a\t1\tx\nb\t2\ty\n", "line 1: everything after the first tab"),
        (b"Sales report\na\t1\nb\t2\n", "line 1: the key ends at a space"),
        (b"a    1\n", "line 1: a space at the beginning or end"),
        (b"a 1\n\xef\xbb\xbfb 2\n", "line 2: the key begins with a byte-order mark"),
        (b"a 1\nb \xe4\n", "line 2: the value is not UTF-8"),
        (b"a,b 1\nc 2\n", "line 1: the comma is imported as part of the key"),
        (b"a\t\"say \"\"b\"\"\"\n", "line 1: the quotes"),
        (b"{\"a\": 1}\n{\"a\": 2}\n", "with its last value"),
        (b"name,city\na,b\n", "there is no header"),
        (b"place name,country,zip\nNew York,US,10001\n", "line 1: the key ends at the space, though all"),
        (b"New York;US\nSan Jose;US\n", "all lines have columns"),
        (b"key,value\n a ,b\n c ,b\n", "the spaces around the key \" a \""),
        (b"key,value,remark\na,b,c\n", "not `remark`"),
    ] {
        let warnings = recognised(text).warnings;
        assert!(
            warnings.len() == 1 && warnings[0].contains(note),
            "{:?}: {warnings:?}",
            String::from_utf8_lossy(text)
        );
        let lines = read(text.to_vec(), Some(InputFormat::Lines));
        assert!(lines.is_err() || lines.unwrap().warnings.is_empty(), "whoever names the format means it");
    }
}

/// Runs `check` on many pairs, the same ones every time. They contain characters that are special in some
/// format.
fn for_all_pairs(keys: &str, values: &str, check: impl Fn(Pairs)) {
    let pairs = btree_map(keys, values.prop_map(Bytes::from), 1..6);
    let chance = TestRng::from_seed(RngAlgorithm::ChaCha, &[0x5e; 32]);
    let config = Config { cases: 4000, failure_persistence: None, ..Config::default() };
    let run = TestRunner::new_with_rng(config, chance).run(&pairs, |pairs| {
        check(pairs);
        Ok(())
    });
    run.unwrap();
}

const ANY_TEXT: &str = "[a-c{}\\[\\]\",:; \t\r\n\\\\=#\u{feff}ä\0]{0,8}";

#[test]
fn every_export_is_read_as_what_it_is() {
    for_all_pairs(&ANY_TEXT.replace("{0,8}", "{1,8}"), ANY_TEXT, |pairs| {
        let text = written(&pairs, InputFormat::Lines);
        assert_eq!(recognised(&text).pairs, pairs, "{:?}", String::from_utf8_lossy(&text));
    });
}

#[test]
#[ignore = "computes for long: `.ci/run long-tests` runs it"]
fn every_pair_survives_json_and_csv_however_they_are_saved() {
    for_all_pairs(&ANY_TEXT.replace("{0,8}", "{1,8}"), ANY_TEXT, |pairs| {
        for format in [InputFormat::Json, InputFormat::Csv] {
            let text = String::from_utf8(written(&pairs, format)).unwrap();
            for (name, bytes) in saved(&text) {
                assert_eq!(recognised(&bytes).pairs, pairs, "{name}: {text:?}");
                assert_eq!(read(bytes, Some(format)).unwrap().pairs, pairs, "{name}: {text:?}");
            }
        }
    });
}
