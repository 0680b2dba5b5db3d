//! This program's decoders as plain functions, for property tests and fuzzing: see
//! `openraft_adapters::fuzzing`.

use std::cell::RefCell;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use axum::http::{HeaderMap, StatusCode, Uri};
use bytes::Bytes;
use clap::{CommandFactory, FromArgMatches};
use openraft_ctl::address::parse_address;
use openraft_ctl::verdict::{Repeat, judge};
use openraft_node::adapters::codec;
use openraft_node::adapters::fuzzing::{Cut, Decoder, SERDE_BASE_BYTES};
use openraft_node::{MembersAnswer, NodeStatus, SnapshotAnswer, TransferAnswer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::api::{ReadQuery, WriteQuery, kv, list};
use crate::cli::{self, Cli, InputFormat};
use crate::client::input::{self, Pairs};
use crate::client::lines;
use crate::http::Answer;
use crate::serve;
use crate::snapshot_format::{Chunks, restore};
use crate::state::{Command, KvState, Reply};
use crate::wire::{
    Consistency, ErrorBody, ErrorCode, ListQuery, Listed, Page, WriteAnswer, key_path, key_path_if,
};
use openraft_ctl::serve::{ClusterList, ClusterListError};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[SNAPSHOT, COMMANDS, REQUESTS, ANSWERS, CLUSTER_LIST, IMPORT, COMMAND_LINE];

const SNAPSHOT: Decoder = Decoder {
    // Reads snapshots.
    // Limits: the version; the size of a record; the number of keys.
    name: "kv_snapshot",
    decode: |input| {
        let state = restore(&mut &*input).map_err(|error| error.to_string())?;
        Ok(Chunks::new(state).flatten().collect())
    },
    seeds: || vec![snapshot_seed(0, 0), snapshot_seed(1, 0), snapshot_seed(3, 5), snapshot_seed(40, 50)],
    guarded: false,
    cut: Cut::Refused,
    // One piece is read at a time, and one written.
    memory_base: 1024 * 1024,
    memory_per_byte: 100,
};

fn snapshot_seed(keys: u64, value_bytes: usize) -> Vec<u8> {
    let mut state = KvState::default();
    for index in 1..=keys {
        let value = Bytes::from(vec![index as u8; value_bytes]);
        state.apply(index, &Command::Put { key: format!("key {index}"), value });
    }
    Chunks::new(state).flatten().collect()
}

const COMMANDS: Decoder = Decoder {
    // Reads commands and replies.
    // Limits: none beyond the memory bound below.
    name: "kv_commands",
    decode: |input| {
        let (&kind, body) = input.split_first().ok_or("no command")?;
        let encoded = match kind {
            0 => codec::encode_value(&codec::decode_value::<Command>(body)?),
            1 => codec::encode_value(&codec::decode_value::<Reply>(body)?),
            _ => return Err("no such value".to_owned()),
        };
        Ok([&[kind], &encoded[..]].concat())
    },
    seeds: || {
        let key = "a key".to_owned();
        let value = Bytes::from_static(b"a value");
        vec![
            value_seed(0, &Command::PutIf { key: key.clone(), value, if_version: u64::MAX }),
            value_seed(0, &Command::Delete { key }),
            value_seed(1, &Reply::Done { existed: true }),
            value_seed(1, &Reply::OtherVersion { current: 300 }),
        ]
    },
    guarded: false,
    cut: Cut::Refused,
    memory_base: SERDE_BASE_BYTES,
    memory_per_byte: 10,
};

fn value_seed(kind: u8, value: &impl Serialize) -> Vec<u8> {
    [&[kind], &codec::encode_value(value)[..]].concat()
}

const REQUESTS: Decoder = Decoder {
    // Reads paths and query strings.
    // Limits: 1 KiB of UTF-8 for a key; 1 MiB for a value; known names.
    name: "kv_requests",
    decode: request,
    seeds: || {
        let reads =
            [Consistency::Linearizable, Consistency::Stale].map(|c| c.on(&key_path("ä key / with signs?")));
        let writes = [None, Some(0), Some(u64::MAX)].map(|version| key_path_if("key", version));
        let prefix = "ä key&".to_owned();
        let after = Some("ä key&=\n".to_owned());
        let list = ListQuery { prefix, after, values: true, max_bytes: Some(7), ..ListQuery::default() };
        let mut seeds = Vec::new();
        seeds.extend(reads.iter().map(|path| request_seed('r', path)));
        seeds.extend(writes.iter().map(|path| request_seed('w', path)));
        seeds.push(request_seed('l', &list.path()));
        seeds
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 16 * 1024,
    memory_per_byte: 40,
};

fn request_seed(kind: char, path: &str) -> Vec<u8> {
    format!("{kind}{path}").into_bytes()
}

fn message(error: crate::api::ApiError) -> String {
    error.0.message
}

/// The input is a letter for read, write or list, followed by the path and the query string.
fn request(input: &[u8]) -> Result<Vec<u8>, String> {
    let text = std::str::from_utf8(input).map_err(|error| error.to_string())?;
    let (kind, path) = text.split_at_checked(1).ok_or("no path")?;
    let uri: Uri = path.parse().map_err(|error| format!("{error}"))?;
    if kind == "l" {
        return Ok(format!("l{}", list::query_of(&uri).map_err(message)?.path()).into_bytes());
    }
    let key = kv::key_of(&uri).map_err(message)?;
    let encoded = match kind {
        "r" => ReadQuery::of(&uri).map_err(message)?.on(&key_path(&key)),
        "w" => key_path_if(&key, WriteQuery::of(&uri).map_err(message)?.if_version),
        _ => return Err("no such request".to_owned()),
    };
    Ok(format!("{kind}{encoded}").into_bytes())
}

const ANSWERS: Decoder = Decoder {
    // Reads the JSON replies that the client receives.
    // Limits: 1 MiB plus 64 KiB; 128 levels of nesting.
    name: "kv_answers",
    decode: answer,
    seeds: answer_seeds,
    guarded: false,
    cut: Cut::Refused,
    memory_base: 16 * 1024,
    memory_per_byte: 200,
};

/// The input is a digit for the kind of answer, followed by its JSON body.
fn answer(input: &[u8]) -> Result<Vec<u8>, String> {
    fn json<T: Serialize + DeserializeOwned>(body: &[u8]) -> Result<T, String> {
        serde_json::from_slice(body).map_err(|error| error.to_string())
    }
    fn text<T: Serialize>(value: &T) -> Vec<u8> {
        serde_json::to_vec(value).expect("it came from JSON")
    }
    let (&kind, body) = input.split_first().ok_or("no answer")?;
    let encoded = match kind {
        b'0' => {
            let status = StatusCode::CONFLICT;
            let given = Answer { status, headers: HeaderMap::new(), body: Bytes::copy_from_slice(body) };
            let _ = judge(Ok(given), Repeat::WhileVersionStands, Some("an attempt before it"));
            text(&json::<ErrorBody>(body)?)
        }
        b'1' => text(&json::<WriteAnswer>(body)?),
        b'2' => {
            let mut status: NodeStatus = json(body)?;
            // Clients only pass the details on, and some JSON numbers change when they are read and written
            // again.
            status.details.clear();
            text(&status)
        }
        b'3' => text(&json::<MembersAnswer>(body)?),
        b'4' => text(&json::<SnapshotAnswer>(body)?),
        b'5' => text(&json::<TransferAnswer>(body)?),
        b'6' => {
            let page: Page = json(body)?;
            // A value may not have the encoding that it claims.
            page.keys.iter().for_each(|listed| drop(listed.value()));
            text(&page)
        }
        _ => return Err("no such answer".to_owned()),
    };
    Ok([&[kind], &encoded[..]].concat())
}

fn answer_seeds() -> Vec<Vec<u8>> {
    fn of(kind: u8, value: &impl Serialize) -> Vec<u8> {
        [&[kind], &serde_json::to_vec(value).expect("it is JSON")[..]].concat()
    }
    let message = "the key \"a\" has version 7, not version 6".to_owned();
    let error = ErrorBody {
        code: ErrorCode::VersionMismatch,
        message,
        leader: Some("10.0.0.2:7000".to_owned()),
        version: Some(7),
    };
    let status = NodeStatus {
        id: 3,
        role: "follower".to_owned(),
        leader: Some(1),
        committed_index: Some(u64::MAX),
        members: vec![Default::default(); 2],
        waiting_for: vec!["a leader".to_owned()],
        ..NodeStatus::default()
    };
    let snapshot = SnapshotAnswer {
        node: 3,
        ordered: false,
        message: "nothing was applied since".to_owned(),
        applied_index: Some(5),
        snapshot_index: None,
    };
    let values = [&b"text\0"[..], &[0xff, 0]].map(|value| Some(Bytes::from_static(value)));
    let keys = values.iter().chain([&None]).map(|value| Listed::new("a\n", 7, value.as_ref())).collect();
    vec![
        of(b'0', &error),
        of(b'1', &WriteAnswer { log_index: 9, existed: true }),
        of(b'2', &status),
        of(b'3', &MembersAnswer { log_index: None }),
        of(b'4', &snapshot),
        of(b'5', &TransferAnswer { from: 2 }),
        of(b'6', &Page { keys, next_after: Some("a\n".to_owned()) }),
    ]
}

const CLUSTER_LIST: Decoder = Decoder {
    // Reads `--cluster` and every HOST:PORT.
    // Limits: no duplicate id or address; ports of at least 1.
    name: "kv_cluster_list",
    decode: |input| {
        let text = std::str::from_utf8(input).map_err(|error| error.to_string())?;
        let list: ClusterList = text.parse().map_err(|error: ClusterListError| error.to_string())?;
        for (id, address) in list.iter() {
            assert!(id > 0 && parse_address(address).as_deref() == Ok(address), "{id}={address}");
        }
        Ok(list.to_string().into_bytes())
    },
    seeds: || {
        let lists = [
            "1=a:1",
            "1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103",
            "7=[::1]:65535,18446744073709551615=b:2",
        ];
        lists.map(|list| list.as_bytes().to_vec()).to_vec()
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 4096,
    memory_per_byte: 100,
};

const IMPORT: Decoder = Decoder {
    // Reads the input of `import`.
    // Limits: those of keys and values.
    name: "kv_import",
    decode: import,
    seeds: || {
        let pairs: Pairs = [("a", &b"1"[..]), ("b c\t", b"\\ \r\n"), ("\u{e4}", &[0xff, 0, 0xc3])]
            .map(|(key, value)| (key.to_owned(), Bytes::copy_from_slice(value)))
            .into();
        let lines = written(&pairs, InputFormat::Lines);
        let texts = [
            "dPackage: apt\nVersion: 2.9~x\n\nPackage: bash\nVersion: 5:1-1\n\n",
            "j{\"key\":\"a b\",\"value\":\"1\\n\"}\n{\"key\":\"c\",\"value\":\"\"}\n",
            "ckey,value\n\"a, b\",\"say \"\"c\"\"\"\nd,\n",
        ];
        let texts = texts.map(|text| text.as_bytes().to_vec());
        [[b"l", &lines[..]].concat(), [b"a", &lines[..]].concat()].into_iter().chain(texts).collect()
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 16 * 1024,
    memory_per_byte: 200,
};

/// The input is a letter for the format, followed by the file to import. If the format is recognised, the
/// pairs are written as lines.
fn import(input: &[u8]) -> Result<Vec<u8>, String> {
    let (&kind, text) = input.split_first().ok_or("no input")?;
    let format = match kind {
        b'a' => None,
        b'l' => Some(InputFormat::Lines),
        b'j' => Some(InputFormat::Json),
        b'c' => Some(InputFormat::Csv),
        b'd' => Some(InputFormat::Dpkg),
        _ => return Err("no such format".to_owned()),
    };
    let pairs = input::read(text.to_vec(), format).map_err(|error| error.to_string())?.pairs;
    Ok([&[kind], &written(&pairs, format.unwrap_or(InputFormat::Lines))[..]].concat())
}

fn as_text(value: &Bytes) -> String {
    String::from_utf8(value.to_vec()).expect("it was read from text")
}

/// Encodes the pairs. `format` must be able to represent them.
pub(crate) fn written(pairs: &Pairs, format: InputFormat) -> Vec<u8> {
    match format {
        InputFormat::Lines => {
            let mut out = String::new();
            pairs.iter().for_each(|(key, value)| lines::write_line(&mut out, key, value));
            out.into_bytes()
        }
        InputFormat::Json => {
            let objects = pairs
                .iter()
                .map(|(key, value)| format!("{}\n", json!({ "key": key, "value": as_text(value) })));
            objects.collect::<String>().into_bytes()
        }
        InputFormat::Csv => {
            let mut out = csv::Writer::from_writer(b"key,value\n".to_vec());
            for (key, value) in pairs {
                out.write_record([key.as_bytes(), value]).expect("it is written to memory");
            }
            out.into_inner().expect("it is written to memory")
        }
        InputFormat::Dpkg => {
            let stanzas = pairs
                .iter()
                .map(|(name, version)| format!("Package: {name}\nVersion: {}\n\n", as_text(version)));
            stanzas.collect::<String>().into_bytes()
        }
    }
}

const COMMAND_LINE: Decoder = Decoder {
    // Reads the command line.
    // Limits: ranges; `Config::validate`.
    name: "kv_command_line",
    decode: command_line,
    seeds: || {
        let lines = [
            "serve\n--id\n2\n--data\n/var/lib/kv\n--listen\n0.0.0.0:7000\n--cluster\n1=a:1,2=b:2\n--snapshot-every-mb\n9999999999999",
            "serve\n--id\n4\n--data\nd\n--listen\n10.0.0.4:7000\n--join\na:1,b:2\n--advertise\nc:3\n--learner\n--memory-budget-mb\n65536",
            "cas\n--endpoints\na:1,b:2\n--timeout-ms\n5\nkey\n18446744073709551615\nvalue",
            "get\n--consistency\nstale\n--with-version\n-n\nkey",
            "member\nadd\na:1\n--learner",
            "import\n--format\ndpkg\n--in-flight\n4096\n-",
        ];
        lines.map(|line| line.as_bytes().to_vec()).to_vec()
    },
    guarded: false,
    cut: Cut::Anything,
    // The memory for clap's description of the command line.
    memory_base: 2 * 1024 * 1024,
    memory_per_byte: 1000,
};

/// The input has one argument on each line. There is no encoder, so the arguments themselves are the result.
fn command_line(input: &[u8]) -> Result<Vec<u8>, String> {
    thread_local! {
        /// Cached, because building it takes longer than parsing a command line.
        static DESCRIPTION: RefCell<clap::Command> = RefCell::new(Cli::command());
    }
    let arguments = std::iter::once(&b"raft-kv"[..]).chain(input.split(|byte| *byte == b'\n'));
    let cli = DESCRIPTION
        .with_borrow_mut(|description| description.try_get_matches_from_mut(arguments.map(OsStr::from_bytes)))
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .map_err(|error| error.kind().to_string())?;
    if let cli::Command::Serve(options) = &cli.command {
        options.validate().map_err(|failure| failure.to_string())?;
        serve::config(options).map_err(|failure| failure.to_string())?;
    }
    Ok(input.to_vec())
}
