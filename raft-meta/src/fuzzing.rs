//! This program's decoders as plain functions, for property tests and fuzzing: see `openraft_adapters::fuzzing`.

use std::io::Cursor;

use bytes::Bytes;
use openraft_node::adapters::fuzzing::{Cut, Decoder};
use prost::Message;

use crate::api::{
    AlarmRequest, CompactionRequest, Json, LeaseGrantRequest, LeaseTimeToLiveRequest, RequestOp,
    WatchRequest, check,
};
use crate::server::{Encoded, Objects, Token, common_name};
use crate::store::{Action, Command, Import, fnv, read_rows, write_rows};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[PROTOBUF, JSON, SNAPSHOT, FLAGS, CONFIG_FILE, IDENTITY, IMPORT];

/// Runs a member with these flags as a program of a simulation. It returns only with the reason why the member has ended.
pub async fn run_member(flags: &str) -> Result<(), String> {
    crate::program::run_simulated(flags).await
}

/// A letter for the type of each request, and its JSON form.
const REQUESTS: [(u8, &str); 6] = [
    (
        b'o',
        r#"{"request_txn":{"compare":[{"result":"LESS","target":"MOD","key":"YQ==","mod_revision":"0","range_end":"AA=="}],"success":[{"request_put":{"key":"YQ==","value":"Yg==","lease":"-7"}},{"request_txn":{"failure":[{"request_delete_range":{"key":"Yg==","range_end":"Yw==","prev_kv":true}}]}}],"failure":[{"request_range":{"key":"YQ==","limit":"2","sort_target":"VALUE"}}]}}"#,
    ),
    (
        b'w',
        r#"{"create_request":{"key":"YQ==","start_revision":"9","filters":["NOPUT","NODELETE"],"watch_id":"7"}}"#,
    ),
    (b'g', r#"{"TTL":"60","ID":"9223372036854775807"}"#),
    (b't', r#"{"ID":"1","keys":true}"#),
    (b'c', r#"{"revision":"5","physical":true}"#),
    (b'a', r#"{"action":"ACTIVATE","memberID":"3","alarm":"NOSPACE"}"#),
];

/// Decodes a request, and returns its protobuf and JSON encodings.
fn forms(kind: u8, request: Encoded) -> Result<(Vec<u8>, String), String> {
    fn of<M: Message + Default + Json + 'static>(
        request: Encoded,
        inspect: fn(&M),
    ) -> Result<(Vec<u8>, String), String> {
        let message: M = request
            .decode(crate::server::Settings::default().request_limits())
            .map_err(|error| error.to_string())?;
        inspect(&message);
        Ok((message.encode_to_vec(), message.to_json()))
    }
    match kind {
        b'o' => of::<RequestOp>(request, |request| {
            if check(request, 128).is_ok() {
                let alone = Command::from(Action::Keys(request.clone()));
                let bundle = Command::bundle(vec![request.clone()]);
                assert_eq!([&alone, &bundle].map(Command::needed_version), [0, Command::BUNDLES]);
                for command in [alone, bundle] {
                    assert_eq!(
                        Command::decode(&command.encode_to_vec()[..]),
                        Ok(command),
                        "every member must read it"
                    );
                }
            }
        }),
        b'w' => of::<WatchRequest>(request, |_| {}),
        b'g' => of::<LeaseGrantRequest>(request, |_| {}),
        b't' => of::<LeaseTimeToLiveRequest>(request, |_| {}),
        b'c' => of::<CompactionRequest>(request, |_| {}),
        b'a' => of::<AlarmRequest>(request, |_| {}),
        _ => Err("no such request".to_owned()),
    }
}

const PROTOBUF: Decoder = Decoder {
    // Reads gRPC requests.
    // Limits: `--max-request-bytes` plus 512 KiB; 100 levels of nesting, and 32 of transactions.
    name: "meta_protobuf",
    decode: |input| {
        let (&kind, body) = input.split_first().ok_or("nothing")?;
        Ok([vec![kind], forms(kind, Encoded::Protobuf(Bytes::copy_from_slice(body)))?.0].concat())
    },
    seeds: || {
        REQUESTS
            .map(|(kind, text)| {
                [vec![kind], forms(kind, Encoded::Json(text.into())).expect("it is valid").0].concat()
            })
            .into()
    },
    guarded: false,
    // gRPC states the length of a message. Its fields come in any order, and each may be missing.
    cut: Cut::Anything,
    memory_base: 16 << 10,
    memory_per_byte: 400,
};

const JSON: Decoder = Decoder {
    // Reads JSON requests.
    // Limits: twice the size of a gRPC request; 128 levels of nesting.
    name: "meta_json",
    decode: |input| {
        let (&kind, body) = input.split_first().ok_or("nothing")?;
        let mut objects = Objects::new(usize::MAX);
        let mut again = vec![kind];
        for piece in body.chunks(7) {
            objects.push(piece);
            while let Some(object) = objects.take().map_err(|error| error.to_string())? {
                again.extend(forms(kind, Encoded::Json(object))?.1.bytes());
            }
        }
        objects.end().map(|()| again).map_err(|error| error.to_string())
    },
    seeds: || REQUESTS.map(|(kind, text)| [&[kind], text.as_bytes(), text.as_bytes()].concat()).into(),
    guarded: false,
    cut: Cut::Whole,
    memory_base: 16 << 10,
    memory_per_byte: 400,
};

const SNAPSHOT: Decoder = Decoder {
    // Reads the rows of a snapshot.
    // Limits: the format; the stated lengths; the head comes last.
    name: "meta_snapshot",
    decode: |mut input| {
        let mut again = Vec::new();
        read_rows(&mut input)
            .and_then(|mut rows| write_rows(&mut rows, &mut again))
            .map_err(|error| error.to_string())?;
        if input.is_empty() { Ok(again) } else { Err("something is left over".to_owned()) }
    },
    seeds: || {
        // An event, a lease, and the head.
        let rows: [&[u8]; 3] = [
            b"\x08\x01\x12\x0c\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x01b",
            b"\x1a\x04\x08\x07\x10\x3c",
            b"\x2a\x04\x08\x01\x10\x02",
        ];
        vec![
            [1].into_iter()
                .chain(rows.into_iter().flat_map(|row| [&(row.len() as u32).to_le_bytes(), row].concat()))
                .collect(),
        ]
    },
    guarded: false,
    cut: Cut::Refused,
    memory_base: 16 << 10,
    memory_per_byte: 100,
};

const CONFIG_FILE: Decoder = Decoder {
    // Reads the flags in YAML.
    // Limits: 1 MiB, or 4 MiB with its aliases expanded; 8 levels of nesting.
    name: "meta_config_file",
    decode: |input| {
        let text = str::from_utf8(input).map_err(|error| error.to_string())?;
        crate::program::understand("", &[("ETCD_CONFIG_FILE", text)]).map(|_| input.to_vec())
    },
    seeds: || {
        let text = "name: 'a'\nlog-outputs: [stderr]\nelection-timeout: 5000\nclient-transport-security: &tls\n  auto-tls: false\n\
                    peer-transport-security:\n  <<: *tls\n";
        vec![text.into()]
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 1 << 20,
    memory_per_byte: 2_000,
};

const FLAGS: Decoder = Decoder {
    // Reads the flags.
    // Limits: ranges; known names.
    name: "meta_flags",
    decode: |input| {
        crate::program::understand(str::from_utf8(input).map_err(|error| error.to_string())?, &[])
            .map(|_| input.to_vec())
    },
    seeds: || {
        let lines = [
            "--name a --initial-cluster a=http://a:1,b=http://[::1]:2 -listen-client-urls=http://0.0.0.0:1,http://b:2",
            "--auto-compaction-retention 1h0.5m --watch-progress-notify-interval=5s --quota-backend-bytes -1 --pre-vote=0",
        ];
        lines.map(|line| line.as_bytes().to_vec()).into()
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 2 << 20,
    memory_per_byte: 400,
};

const IDENTITY: Decoder = Decoder {
    // Reads tokens, and the subjects of client certificates.
    // Limits: the signature; the handshake has already verified the certificate.
    name: "meta_identity",
    decode: |input| match input.split_first() {
        Some((b't', token)) => Ok([b"t", Token::parse(token).ok_or("no token")?.text().as_bytes()].concat()),
        Some((b'n', subject)) => common_name(subject).map(|_| input.to_vec()).ok_or("no name".to_owned()),
        _ => Err("neither".to_owned()),
    },
    seeds: || {
        let subject =
            b"n\x31\x0a\x30\x08\x06\x03\x55\x04\x0a\x0c\x01o\x31\x0c\x30\x0a\x06\x03\x55\x04\x03\x13\x03ada";
        vec![b"tCgNhZGEQBw.c2lnbmF0dXJl".to_vec(), subject.to_vec()]
    },
    guarded: false,
    cut: Cut::Anything,
    memory_base: 16 << 10,
    memory_per_byte: 20,
};

/// The pages of a database, behind the check of its SHA-256.
const IMPORT: Decoder = Decoder {
    // Reads an etcd database.
    // Limits: SHA-256 first; page ids and lengths; each page once; keys in order.
    name: "meta_import",
    decode: |input| {
        Import::open(Cursor::new(input), input.len() as u64)
            .and_then(|import| import.write(Bytes::new(), &mut std::io::sink()))
            .map(|_| input.to_vec())
            .map_err(|error| error.to_string())
    },
    seeds: || vec![small_database()],
    guarded: false,
    cut: Cut::Refused,
    memory_base: 64 << 10,
    memory_per_byte: 200,
};

fn page(id: u64, kind: u16, count: u16, body: &[u8]) -> Vec<u8> {
    [&id.to_le_bytes()[..], &kind.to_le_bytes(), &count.to_le_bytes(), &[0; 4], body].concat()
}

fn leaf(id: u64, elements: &[(&[u8], &[u8])]) -> Vec<u8> {
    let mut headers = Vec::new();
    let mut content = Vec::new();
    for (index, (key, value)) in elements.iter().enumerate() {
        let distance = 16 * (elements.len() - index) + content.len();
        for field in [0, distance, key.len(), value.len()] {
            headers.extend((field as u32).to_le_bytes());
        }
        content.extend([*key, *value].concat());
    }
    page(id, 2, elements.len() as u16, &[headers, content].concat())
}

fn meta(id: u64) -> Vec<u8> {
    let fields = [2 << 32 | 0xED0C_DAED, 128, 2, 0, 0, 6, id].map(u64::to_le_bytes).concat();
    page(id, 4, 0, &[&fields[..], &fnv(&fields).to_le_bytes()].concat())
}

/// Six pages of 128 bytes: two meta pages, the root, and a branch with two leaves.
fn small_database() -> Vec<u8> {
    let inline = [&[0; 16][..], &leaf(0, &[])].concat();
    let pages = [
        meta(0),
        meta(1),
        leaf(2, &[(b"key", &3_u128.to_le_bytes()), (b"meta", &inline)]),
        page(3, 1, 2, &[0_u64, 4, 0, 5].map(u64::to_le_bytes).concat()),
        leaf(4, &[(b"\0\0\0\0\0\0\0\x02_\0\0\0\0\0\0\0\0", b"\x0a\x01a\x10\x02\x18\x02\x20\x01")]),
        leaf(5, &[(b"\0\0\0\0\0\0\0\x03_\0\0\0\0\0\0\0\0t", b"\x0a\x01a")]),
    ];
    pages.into_iter().flat_map(|page| page.into_iter().chain([0; 128]).take(128)).collect()
}
