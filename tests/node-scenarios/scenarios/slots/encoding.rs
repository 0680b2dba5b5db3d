//! How often a command is encoded on its way to the replicas.

use std::sync::atomic::AtomicU64;

use openraft_node::tables::{Slotted, TableApp, TypedTable, View, Writer};
use openraft_node::{Opening, StateError};
use serde::Serializer;

use super::*;

const STAMPS: Slotted<TypedTable<(), u64>> = Slotted::new("stamps");

/// Only the one test of this file encodes a [`Stamp`].
static ENCODINGS: AtomicU64 = AtomicU64::new(0);

/// Its encoding is the number of encodings so far, so it shows which of them a replica has got.
#[derive(Debug, Deserialize)]
struct Stamp(u64);

impl Serialize for Stamp {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_u64(1 + ENCODINGS.fetch_add(1, Ordering::Relaxed))
    }
}

struct Stamps;

impl Protocol for Stamps {
    type Command = (String, Stamp);
    type Reply = u64;
    type Query = String;
    type Answer = Option<u64>;

    fn keys() -> Option<Keys<Self>> {
        Some(Keys::<Self>::new(|(key, _)| Some(Key::of(key)), |key| Some(Key::of(key))))
    }
}

impl TableApp for Stamps {
    fn apply(
        &self,
        tables: &mut Writer,
        _: LogId<u64>,
        (key, stamp): &(String, Stamp),
    ) -> Result<u64, StateError> {
        STAMPS.of(key).put(tables, (), &stamp.0)?;
        Ok(stamp.0)
    }

    fn query(tables: &View, key: String) -> Result<Option<u64>, StateError> {
        Ok(STAMPS.of(&key).get(tables, ())?)
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_encoded_once_on_any_node_and_all_replicas_apply_that_encoding() {
    for plan in [None, Some(GroupPlan::new(1, 3))] {
        let open = |opening: &Opening| Store::of(Stamps, opening);
        let cluster = TestCluster::start_on_disk(3, 1, open, move |_, builder| {
            plan.into_iter().fold(builder, |builder, plan| builder.plan(plan))
        })
        .await;
        sleep(30 * SECOND).await;
        for (id, is_in_session) in (1..=3).flat_map(|id| [(id, false), (id, true)]) {
            let expected = ENCODINGS.load(Ordering::Relaxed) + 1;
            let write = async move |node: Node<Store<Stamps>>| {
                let command = (key(0), Stamp(0));
                if is_in_session { node.write_once(command).await } else { node.write(command).await }
            };
            assert_eq!(cluster.on(id, write).await.unwrap(), Ok(expected));
            sleep(SECOND).await;
            for reader in 1..=3 {
                let stamp =
                    cluster.on(reader, async |node| node.read(key(0), Consistency::Stale).await).await;
                assert_eq!(stamp.unwrap(), Ok(Some(expected)));
            }
            assert_eq!(ENCODINGS.load(Ordering::Relaxed), expected, "node {id}, {plan:?}");
        }
    }
}
