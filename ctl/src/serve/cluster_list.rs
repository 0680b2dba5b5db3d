//! The value of `--cluster`: the nodes' ids and addresses.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use crate::address::{AddressError, parse_address};

/// The nodes that bootstrap a cluster, written as `ID=HOST:PORT,...`. The list is never empty, and its ids
/// and addresses are unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterList {
    addresses: BTreeMap<u64, String>,
}

/// What is wrong with a list.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterListError {
    /// It has no node.
    #[error(
        "the list is empty; specify ID=HOST:PORT for each node, such as 1=127.0.0.1:7101,2=127.0.0.1:7102"
    )]
    Empty,
    /// A part has no `=`.
    #[error("`{0}` is not of the form ID=HOST:PORT, such as 1=127.0.0.1:7101")]
    NotAPair(String),
    /// An id is not a positive integer.
    #[error("`{0}` is not a node id; ids are positive integers")]
    BadId(String),
    /// An address is not `HOST:PORT`.
    #[error("node {id}: {reason}")]
    BadAddress {
        /// The node's id.
        id: u64,
        /// What is wrong with the address.
        reason: AddressError,
    },
    /// Two nodes have this id.
    #[error("node {0} is listed twice; give every node a unique id")]
    DuplicateId(u64),
    /// Two nodes have one address.
    #[error("nodes {first} and {second} have the same address {address}; give every node a unique address")]
    DuplicateAddress {
        /// The node that is listed first.
        first: u64,
        /// The other one.
        second: u64,
        /// Their address.
        address: String,
    },
}

/// Splits one `ID=HOST:PORT`, for a program that leaves all other checks until its node starts.
///
/// # Errors
/// Fails if there is no `=`, or no number before it.
pub fn listed_node(text: &str) -> Result<(u64, String), ClusterListError> {
    let text = text.trim();
    let (id, address) = text.split_once('=').ok_or_else(|| ClusterListError::NotAPair(text.to_owned()))?;
    let id = id.trim().parse().map_err(|_| ClusterListError::BadId(id.to_owned()))?;
    Ok((id, address.to_owned()))
}

impl ClusterList {
    /// The address of `id`, if it is listed.
    pub fn address(&self, id: u64) -> Option<&str> {
        self.addresses.get(&id).map(String::as_str)
    }

    /// The nodes in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &str)> {
        self.addresses.iter().map(|(id, address)| (*id, address.as_str()))
    }
}

impl FromStr for ClusterList {
    type Err = ClusterListError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().is_empty() {
            return Err(ClusterListError::Empty);
        }
        let mut addresses: BTreeMap<u64, String> = BTreeMap::new();
        for part in text.split(',') {
            let (id, address) = listed_node(part)?;
            // Id 0 means "no node" in the log, so no node may use it.
            if id == 0 {
                return Err(ClusterListError::BadId(id.to_string()));
            }
            let address =
                parse_address(&address).map_err(|reason| ClusterListError::BadAddress { id, reason })?;
            if let Some((first, _)) = addresses.iter().find(|(_, known)| **known == address)
                && *first != id
            {
                return Err(ClusterListError::DuplicateAddress { first: *first, second: id, address });
            }
            if addresses.insert(id, address).is_some() {
                return Err(ClusterListError::DuplicateId(id));
            }
        }
        Ok(Self { addresses })
    }
}

impl fmt::Display for ClusterList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (id, address)) in self.addresses.iter().enumerate() {
            write!(f, "{}{id}={address}", if i == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_in_any_order_and_written_by_id() {
        let list: ClusterList = " 2=b:2 ,1=[::1]:1".parse().unwrap();
        assert_eq!(list.to_string(), "1=[::1]:1,2=b:2");
        assert_eq!(list.address(2), Some("b:2"));
        assert_eq!(list.address(3), None);
    }

    #[test]
    fn every_malformed_list_says_what_is_wrong_with_it() {
        let cases = [
            ("", "the list is empty"),
            ("1=a:1,", "`` is not of the form"),
            ("a:1,b:2", "`a:1` is not of the form"),
            ("0=a:1", "`0` is not a node id"),
            ("x=a:1", "`x` is not a node id"),
            ("1=a", "node 1: `a` has no port"),
            ("1=:7", "node 1: `:7` has no host"),
            ("1=a:0", "node 1: `a:0` does not end in a port"),
            ("1=a:70000", "does not end in a port"),
            ("1=::1:7", "does not end in a port"),
            ("1=a:1,1=b:1", "node 1 is listed twice"),
            ("1=a:1,2=a:1", "nodes 1 and 2 have the same address a:1"),
        ];
        for (text, expected) in cases {
            let error = text.parse::<ClusterList>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text:?} gives {error:?}, not {expected:?}");
        }
    }
}
