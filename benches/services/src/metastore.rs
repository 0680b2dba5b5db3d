//! Puts to one process of the example `metastore`.

use std::path::Path;

use prost::Message;

use crate::servers::{Servers, concurrently, free_addresses, once_started, scattered};
use crate::wire::{Connection, Failure};

const PUTS: usize = 15_000;
const CONNECTIONS: usize = 4;
const ONE_HOUR_MS: u64 = 3_600_000;

// The fields of `metastore.proto` that are used here.

#[derive(Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    json: String,
    #[prost(uint64, optional, tag = "3")]
    ttl_ms: Option<u64>,
}

#[derive(Message)]
struct Written {
    #[prost(uint64, tag = "1")]
    revision: u64,
}

#[derive(Message)]
struct WatchRequest {
    #[prost(string, tag = "1")]
    prefix: String,
    #[prost(uint64, tag = "2")]
    after: u64,
}

/// Overwrites random keys.
#[derive(Clone, Copy)]
pub(crate) struct Puts {
    pub(crate) keys: usize,
    pub(crate) value_bytes: usize,
    /// How many clients watch other keys.
    pub(crate) watchers: usize,
    pub(crate) has_deadlines: bool,
}

impl Puts {
    pub(crate) const SMALL: Self = Self { keys: 5_000, value_bytes: 240, watchers: 0, has_deadlines: false };

    pub(crate) async fn measure(self, program: &Path) -> Result<f64, Failure> {
        let mut servers = Servers::new()?;
        let address = free_addresses(1)?.remove(0);
        servers.start(program, &["serve".into(), "1".into(), "data".into(), format!("1={address}")])?;
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(once_started(async || Connection::open(&address, "metastore").await).await?);
        }
        let json = document(self.value_bytes);
        let put = async |number: usize| {
            let request = PutRequest {
                key: format!("/data/{:09}", scattered(number, self.keys)),
                json: json.clone(),
                ttl_ms: self.has_deadlines.then_some(ONE_HOUR_MS),
            };
            connections[number % CONNECTIONS].clone().call::<Written>("Meta/Put", request).await
        };
        once_started(async || put(0).await).await?;
        concurrently(self.keys, async |number| put(number).await.map(drop)).await?;

        let after = put(0).await?.revision;
        let mut watches = Vec::new();
        for number in 0..self.watchers {
            let request = WatchRequest { prefix: format!("/other/{number}/"), after };
            watches.push(connections[number % CONNECTIONS].clone().begin("Meta/Watch", &[request]).await?);
        }
        let cost = servers
            .meter()
            .cost_of(PUTS, concurrently(PUTS, async |number| put(number).await.map(drop)))
            .await?;

        // A watch that has ended would have cost nothing.
        for (number, watch) in watches.iter_mut().enumerate().step_by(100) {
            let request = PutRequest { key: format!("/other/{number}/"), json: json.clone(), ttl_ms: None };
            connections[0].clone().call::<Written>("Meta/Put", request).await?;
            watch.next::<()>().await?;
        }
        Ok(cost)
    }
}

/// An object of small objects, of at least `bytes`. Like most clients, it does not sort the names.
fn document(bytes: usize) -> String {
    let mut fields = Vec::new();
    let mut length = 1;
    while length < bytes {
        let number = fields.len();
        let field = format!(r#""field-{number}":{{"port":{},"name":"value-{number}"}}"#, 5_000 + number);
        length += field.len() + 1;
        fields.push(field);
    }
    format!("{{{}}}", fields.join(","))
}
