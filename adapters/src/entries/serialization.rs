//! The serde form of an [`Entry`]. It has a fifth field only if its flags say that it changes the plan, so all
//! other entries keep the form that earlier releases can read.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::entry::CHANGES_PLAN;
use crate::{ClientSession, Entry, EntryPayload, LogIdOf, RaftTypeConfig};

const FIELDS: &[&str] = &["flags", "log_id", "session", "payload", "plan_change"];

impl<C: RaftTypeConfig> Serialize for Entry<C> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let field_count = if self.plan_change.is_some() { 5 } else { 4 };
        let mut fields = serializer.serialize_struct("Entry", field_count)?;
        fields.serialize_field(FIELDS[0], &self.flags)?;
        fields.serialize_field(FIELDS[1], &self.log_id)?;
        fields.serialize_field(FIELDS[2], &self.session)?;
        fields.serialize_field(FIELDS[3], &self.payload)?;
        if let Some(change) = &self.plan_change {
            fields.serialize_field(FIELDS[4], change)?;
        }
        fields.end()
    }
}

impl<'de, C: RaftTypeConfig> Deserialize<'de> for Entry<C> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_struct("Entry", FIELDS, EntryVisitor(PhantomData))
    }
}

/// For formats that name the fields.
#[derive(Deserialize)]
#[serde(bound = "")]
struct Named<C: RaftTypeConfig> {
    flags: u32,
    log_id: LogIdOf<C>,
    session: Option<Box<ClientSession>>,
    payload: EntryPayload<C>,
    plan_change: Option<Box<Bytes>>,
}

struct EntryVisitor<C>(PhantomData<C>);

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(fields: &mut A, index: usize) -> Result<T, A::Error> {
    fields.next_element()?.ok_or_else(|| Error::missing_field(FIELDS[index]))
}

impl<'de, C: RaftTypeConfig> Visitor<'de> for EntryVisitor<C> {
    type Value = Entry<C>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an entry of the log")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Entry<C>, A::Error> {
        let flags = next(&mut fields, 0)?;
        Ok(Entry {
            flags,
            log_id: next(&mut fields, 1)?,
            session: next(&mut fields, 2)?,
            payload: next(&mut fields, 3)?,
            plan_change: if flags & CHANGES_PLAN != 0 { Some(next(&mut fields, 4)?) } else { None },
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<Entry<C>, A::Error> {
        let Named { flags, log_id, session, payload, plan_change } =
            Named::deserialize(MapAccessDeserializer::new(fields))?;
        let plan_change = if flags & CHANGES_PLAN != 0 {
            Some(plan_change.ok_or_else(|| A::Error::missing_field(FIELDS[4]))?)
        } else {
            None
        };
        Ok(Entry { flags, log_id, session, payload, plan_change })
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::{LogId, RaftEntry};

    use super::*;
    use crate::codec;

    crate::declare_raft_types!(Types: D = u8, R = ());

    #[test]
    fn an_entry_is_read_back_with_its_change_of_the_plan_and_any_other_has_four_fields() {
        let log_id = LogId::new(2, 1, 9);
        let write = Entry::<Types>::new(log_id, EntryPayload::Normal(7));
        assert_eq!(codec::encode_value(&write), [0, 2, 1, 9, 0, 1, 7]);
        assert_eq!(serde_json::to_value(&write).unwrap().as_object().unwrap().len(), 4);
        for entry in [write, Entry::changing_plan(log_id, vec![5; 300].into())] {
            let (bytes, _) = codec::encode_entries(std::slice::from_ref(&entry), 0);
            let head = codec::entry_heads::<Types>(&bytes).next().unwrap().unwrap();
            assert_eq!(head.size(), entry.size());
            let from_json = serde_json::from_str(&serde_json::to_string(&entry).unwrap()).unwrap();
            for read in [codec::decode_entries::<Types>(&bytes).unwrap().0.remove(0), from_json] {
                assert_eq!(codec::encode_value(&read), bytes[4..]);
                assert_eq!(read.plan_change(), entry.plan_change());
            }
            let mut cut = serde_json::to_value(&entry).unwrap();
            let was_there = cut.as_object_mut().unwrap().remove("plan_change").is_some();
            assert_eq!(serde_json::from_value::<Entry<Types>>(cut).is_err(), was_there);
        }
    }
}
