//! The service on simulated machines and in real processes, and the conformance suite with three databases.
#![allow(clippy::disallowed_methods)]
// Real processes keep real time.

mod disks;
mod golden;
mod mistakes;
mod processes;
mod simulated;
mod sqlite;

use lock_service::{Command, Locks, Query};
use openraft_node::{DiskSuite, Opening, StateError};

fn open(opening: &Opening) -> Result<Locks, StateError> {
    Locks::open(opening, 1 << 20)
}

#[test]
fn the_service_passes_the_conformance_suite() {
    let command = |number: u64| {
        let name = format!("name-{}", number % 4);
        match number % 5 {
            0 => Command::Acquire { name, holder: number.to_string(), ttl_ms: 5 },
            1 => Command::Set { name, value: None, token: None },
            _ => Command::Set { name, value: Some(number.to_string()), token: None },
        }
    };
    let names = || (0..4).map(|number| Query::Get { name: format!("name-{number}") });
    let queries = move || names().chain([Query::Locks, Query::Events { after: 0 }]).collect();
    DiskSuite::new(open, command, queries).run().unwrap();
}

#[test]
fn the_guide_shows_this_very_code() {
    let sources = [
        include_str!("../../src/messages.rs"),
        include_str!("../../src/rules.rs"),
        include_str!("../../src/expiry.rs"),
        include_str!("../../src/main.rs"),
        include_str!("main.rs"),
        include_str!("simulated.rs"),
        include_str!("sqlite.rs"),
    ];
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    let guide = include_str!("../../../../docs/state-on-disk.md");
    let blocks: Vec<_> =
        guide.split("```rust,ignore\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    assert!(blocks.len() >= 6);
    for part in blocks.iter().flat_map(|block| block.split("// …")) {
        assert!(sources.iter().any(|source| words(source).contains(&words(part))), "{part}");
    }
}
