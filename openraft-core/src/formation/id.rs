//! The id that a cluster gets at bootstrap.
//!
//! Before the nodes know each other's stores, they compare a hash of the cluster name and the node list. The
//! cluster id keeps the low bits of that hash, so every member can still tell which list it was bootstrapped
//! from. Its other bits are a hash of the store ids. These are random, so a second bootstrap never yields the
//! same id.
//!
//! Up to release 0.3.0, the id was the hash of the list, and such a cluster keeps it. A node of this release
//! uses that id only if it bootstraps together with a store that is not [marked](StoreId::marked).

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
    let encoded = postcard::to_vec(value).expect("serde can write names, nodes and stores");
    let hash = Sha256::new().chain_update(domain).chain_update(encoded).finalize();
    let (first, _) = hash.split_first_chunk::<16>().expect("SHA-256 has 32 bytes");
    u128::from_be_bytes(*first)
}

/// The hash of a cluster's name and of the node list that it is bootstrapped from. It is the same on every
/// node, and differs for any other name or list. Up to release 0.3.0, it was the cluster id. To compare it
/// with an id, use [`is_formed_from`].
pub fn cluster_id<NID: NodeId, N: Serialize>(name: &str, list: &BTreeMap<NID, N>) -> ClusterId {
    ClusterId(hash(LIST_DOMAIN, &(name, list)))
}

/// Whether the cluster with this `id` was bootstrapped from the name and the list whose [hash](cluster_id) is
/// `list`.
pub fn is_formed_from(id: ClusterId, list: ClusterId) -> bool {
    (id.0 ^ list.0) & OF_THE_LIST == 0
}

/// Whether `founder` bootstrapped the cluster with this `id` alone, on an empty store. `name` is the cluster
/// name and `node` the founder's address; they matter only for a cluster of release 0.3.0 or earlier. This is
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

/// The id of the cluster that these `stores` bootstrap from the list with the hash `list`.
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
