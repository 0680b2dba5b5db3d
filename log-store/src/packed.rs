//! `Packed`: a value that stays encoded in memory, because it is seldom read.
//!
//! A group that has grown from one member to three has seven memberships in its log. Decoded, each takes ten
//! times as much memory, and a node may have thousands of groups.

use std::marker::PhantomData;

use openraft_adapters::codec::{decode_value, encode_value};
use serde::de::DeserializeOwned;
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The encoding of a `T`. In a record it has the same bytes as the `T` itself.
#[derive(Clone)]
pub(crate) struct Packed<T>(Box<[u8]>, PhantomData<T>);

impl<T: Serialize + DeserializeOwned> Packed<T> {
    pub(crate) fn new(value: &T) -> Self {
        // A copy of the exact size: shrinking the buffer would leave a gap in the heap.
        Self(encode_value(value).as_slice().into(), PhantomData)
    }

    pub(crate) fn unpack(&self) -> Result<T, String> {
        decode_value(&self.0)
    }
}

impl<T> Serialize for Packed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // postcard writes no length before a tuple.
        let mut bytes = serializer.serialize_tuple(self.0.len())?;
        self.0.iter().try_for_each(|byte| bytes.serialize_element(byte))?;
        bytes.end()
    }
}

impl<'de, T: Serialize + DeserializeOwned> Deserialize<'de> for Packed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(|value| Self::new(&value))
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::engine::{BasicNode, ClusterVersion, Membership, StoreId};

    use super::*;

    #[test]
    fn a_packed_membership_is_stored_like_a_plain_one() {
        let nodes = (1..=3_u64).map(|id| (id, StoreId(u128::MAX >> id), BasicNode::new("höst:7101")));
        let plain = Membership::new_initial(nodes).with_version(ClusterVersion::NEWEST);
        let stored = encode_value(&(&plain, 300_u64));
        assert_eq!(encode_value(&(Packed::new(&plain), 300_u64)), stored);
        let (packed, after): (Packed<Membership<u64, BasicNode>>, u64) = decode_value(&stored).unwrap();
        assert_eq!((packed.unpack(), after), (Ok(plain), 300));
    }
}
