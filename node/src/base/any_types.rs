//! Raft types for tools that do not know the application.

use std::fmt;
use std::sync::Arc;

use openraft_adapters::declare_raft_types;
use openraft_storage_sled::SledStore;
use serde::de::{SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

declare_raft_types!(
    /// Fits any application, because commands stay encoded.
    pub(crate) AnyTypes: D = AnyCommand, R = ()
);

/// An encoded command. It comes last in an entry, so it consists of all remaining bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AnyCommand(Vec<u8>);

impl Serialize for AnyCommand {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| bytes.serialize_element(byte))?;
        bytes.end()
    }
}

impl<'de> Deserialize<'de> for AnyCommand {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct RemainingBytes;
        impl<'de> Visitor<'de> for RemainingBytes {
            type Value = AnyCommand;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an encoded command")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut bytes: A) -> Result<AnyCommand, A::Error> {
                let mut rest = Vec::new();
                // Reading a byte can fail only at the end of the input.
                while let Ok(Some(byte)) = bytes.next_element() {
                    rest.push(byte);
                }
                Ok(AnyCommand(rest))
            }
        }
        deserializer.deserialize_tuple(usize::MAX, RemainingBytes)
    }
}

/// The store of a stopped node.
pub(crate) type Store = Arc<SledStore<AnyTypes>>;

#[cfg(test)]
mod tests {
    use openraft_adapters::{Entry, EntryBatch, EntryPayload, EntryRange};
    use openraft_engine::LogId;

    use super::*;

    declare_raft_types!(T: D = (String, Option<u64>), R = ());

    #[test]
    fn commands_of_any_type_come_back_as_they_were_encoded() {
        let commands = [("a".repeat(300), Some(7)), (String::new(), None)];
        let entry = |(index, command)| Entry::new(LogId::new(1, 1, index), EntryPayload::Normal(command));
        let encoded =
            EntryRange::<T>::from_entries((5..).zip(commands).map(entry).collect()).encoded().concat();
        let decoded = EntryBatch::<AnyTypes>::decode(encoded.clone().into()).unwrap();
        let again = decoded.entries().iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(command) => Entry::new(entry.log_id, EntryPayload::Normal(command.clone())),
            other => panic!("{other:?}"),
        });
        assert_eq!(EntryRange::<AnyTypes>::from_entries(again.collect()).encoded().concat(), encoded);
    }
}
