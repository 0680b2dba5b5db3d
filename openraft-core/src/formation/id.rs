//! The id that a cluster gets when it forms.
//!
//! Before the nodes know each other's stores, they compare a hash of the name and the list. The id of the
//! cluster has the low bits of that hash, so every member can still tell from which list it was formed. Its
//! other bits are a hash of the ids of the stores. These are random, so no second forming repeats the id.
//!
//! Up to release 0.3.0, the hash of the list was the id. Such a cluster keeps it. A node of this release takes
//! it only if it forms a cluster with a store that is not [marked](StoreId::marked).

use std::collections::BTreeMap;

use openraft_adapters::engine::{ClusterId, NodeId, Replica, StoreId};
use serde::Serialize;
use sha2::{Digest, Sha256};

/// Hashed first, so that a hash made for another purpose never equals a cluster id.
const LIST_DOMAIN: &[u8] = b"openraft cluster id, version 1";
const STORES_DOMAIN: &[u8] = b"openraft cluster id, version 2";
/// The bits of an id that come from the name and the list.
const OF_THE_LIST: u128 = (1 << 48) - 1;

fn hash(domain: &[u8], value: &impl Serialize) -> u128 {
    let encoded = postcard::to_stdvec(value).expect("serde can write names, nodes and stores");
    let hash = Sha256::new().chain_update(domain).chain_update(encoded).finalize();
    let (first, _) = hash.split_first_chunk::<16>().expect("SHA-256 has 32 bytes");
    u128::from_be_bytes(*first)
}

/// The hash of a cluster's name and of the list from which it is formed. It is the same on every node, and
/// different for every other name or list. Up to release 0.3.0, it was the id of the cluster. To compare it
/// with an id, use [`is_formed_from`].
pub fn cluster_id<NID: NodeId, N: Serialize>(name: &str, list: &BTreeMap<NID, N>) -> ClusterId {
    ClusterId(hash(LIST_DOMAIN, &(name, list)))
}

/// Whether the cluster with this `id` was formed from the name and the list whose [hash](cluster_id) is `list`.
pub fn is_formed_from(id: ClusterId, list: ClusterId) -> bool {
    (id.0 ^ list.0) & OF_THE_LIST == 0
}

/// Whether `founder` has formed the cluster with this `id` alone, on an empty store. `name` is the name of the
/// cluster and `node` the founder's address; they count only for a cluster of release 0.3.0 or earlier. This is
/// never true of a cluster that was restored or recovered.
pub fn is_formed_alone<NID: NodeId, N: Serialize>(
    id: ClusterId,
    founder: Replica<NID>,
    name: &str,
    node: &N,
) -> bool {
    id == of_stores(id, &BTreeMap::from([(founder.node_id, founder.store_id)]))
        || id == cluster_id(name, &BTreeMap::from([(founder.node_id, node)]))
}

/// The id of the cluster that these `stores` form from the list with the hash `list`.
pub(super) fn of_stores<NID: NodeId>(list: ClusterId, stores: &BTreeMap<NID, StoreId>) -> ClusterId {
    if stores.len() > 1 && !stores.values().all(|store| store.is_marked()) {
        return list;
    }
    ClusterId(hash(STORES_DOMAIN, stores) & !OF_THE_LIST | list.0 & OF_THE_LIST)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(nodes: u64) -> ClusterId {
        cluster_id("shop", &(1..=nodes).map(|id| (id, "host")).collect())
    }

    fn formed(stores: &[StoreId]) -> ClusterId {
        of_stores(list(stores.len() as u64), &(1_u64..).zip(stores.iter().copied()).collect())
    }

    #[test]
    fn each_forming_from_one_list_has_an_id_of_its_own_that_names_the_list() {
        let [a, b, c] = [1, 2, 3].map(StoreId::marked);
        for (first, second) in [(&[a][..], &[b][..]), (&[StoreId(1)], &[StoreId(2)]), (&[a, b], &[a, c])] {
            let (ids, listed) = ([first, second].map(formed), list(first.len() as u64));
            assert!(ids[0] != ids[1] && !ids.contains(&listed), "{ids:?}");
            assert!(ids.iter().all(|id| is_formed_from(*id, listed) && !is_formed_from(*id, list(7))));
        }
    }

    #[test]
    fn a_cluster_with_a_store_of_an_earlier_release_has_the_id_that_this_one_computes() {
        assert_eq!(formed(&[StoreId::marked(1), StoreId(2)]), list(2));
    }

    #[test]
    fn only_a_founder_that_was_alone_has_formed_its_cluster_alone() {
        let [own, other] = [1, 2].map(StoreId::marked);
        let alone = |id, node| is_formed_alone(id, Replica { node_id: 1_u64, store_id: own }, "shop", &node);
        assert!(alone(formed(&[own]), "host") && alone(formed(&[own]), "moved") && alone(list(1), "host"));
        for id in [formed(&[other]), formed(&[own, other]), list(2), ClusterId(7)] {
            assert!(!alone(id, "host"), "{id}");
        }
    }
}
