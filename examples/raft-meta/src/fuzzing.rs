//! This program's decoders as plain functions, for property tests and fuzzing: see `openraft_adapters::fuzzing`.

use bytes::Bytes;
use openraft_node::adapters::fuzzing::{Cut, Decoder};
use prost::Message;

use crate::api::{
    AlarmRequest, CompactionRequest, Json, LeaseGrantRequest, LeaseTimeToLiveRequest, RequestOp,
    WatchRequest, check,
};
use crate::server::{Encoded, Objects};
use crate::store::{Action, Command, read_rows, write_rows};

/// The decoders of this crate.
pub const DECODERS: &[Decoder] = &[PROTOBUF, JSON, SNAPSHOT, FLAGS];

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

/// Decodes a request, and returns both of its forms.
fn forms(kind: u8, request: Encoded) -> Result<(Vec<u8>, String), String> {
    fn of<M: Message + Default + Json>(request: Encoded, look: fn(&M)) -> Result<(Vec<u8>, String), String> {
        let message: M = request.decode(usize::MAX).map_err(|error| error.to_string())?;
        look(&message);
        Ok((message.encode_to_vec(), message.to_json()))
    }
    match kind {
        b'o' => of::<RequestOp>(request, |request| {
            if check(request, 128).is_ok() {
                let command = Command::from(Action::Keys(request.clone()));
                assert_eq!(
                    Command::decode(&command.encode_to_vec()[..]),
                    Ok(command),
                    "every member must read it"
                );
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
    name: "meta_protobuf",
    decode: |input| {
        let (&kind, body) = input.split_first().ok_or("nothing")?;
        Ok([vec![kind], forms(kind, Encoded::Protobuf(Bytes::copy_from_slice(body)))?.0].concat())
    },
    seeds: || {
        let seed = |(kind, text): (u8, &'static str)| {
            [vec![kind], forms(kind, Encoded::Json(text.into())).expect("it is valid").0].concat()
        };
        REQUESTS.map(seed).into()
    },
    guarded: false,
    // gRPC states the length of a message. Its fields come in any order, and each may be missing.
    cut: Cut::Anything,
    memory_base: 16 << 10,
    memory_per_byte: 400,
};

const JSON: Decoder = Decoder {
    name: "meta_json",
    decode: |input| {
        let (&kind, body) = input.split_first().ok_or("nothing")?;
        let (mut objects, mut again) = (Objects::new(usize::MAX), vec![kind]);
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

const FLAGS: Decoder = Decoder {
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
