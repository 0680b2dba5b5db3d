//! The names of members, as the nodes report them.

use openraft_logs::Names;
use openraft_node::NodeStatus;
use openraft_node::api::MEMBER_NAMES;

use crate::endpoints::Found;

pub(crate) fn statuses(found: &[Found]) -> impl Iterator<Item = &NodeStatus> {
    found.iter().filter_map(|(_, status)| status.as_ref().ok())
}

/// Collects the names that these nodes know. An application may use the same status field for something else,
/// so values that do not parse are ignored.
pub(crate) fn names_in<'a>(statuses: impl IntoIterator<Item = &'a NodeStatus>) -> Names {
    let names = statuses.into_iter().filter_map(|status| status.details.get(MEMBER_NAMES)?.as_object());
    Names::new(names.flatten().filter_map(|(id, name)| Some((id.parse().ok()?, name.as_str()?.to_owned()))))
}

pub(crate) fn names_of(found: &[Found]) -> Names {
    names_in(statuses(found))
}

/// The headings of a table's last two columns. They are empty if the members have no names.
pub(crate) fn headings(names: &Names) -> [String; 2] {
    if names.is_empty() { Default::default() } else { ["name", "hex"].map(str::to_owned) }
}

/// The cells for those two columns.
pub(crate) fn cells(names: &Names, id: Option<u64>) -> [String; 2] {
    match id {
        _ if names.is_empty() => Default::default(),
        Some(id) => [names.get(id).unwrap_or("-").to_owned(), format!("{id:x}")],
        None => ["-", "-"].map(str::to_owned),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use openraft_node::MemberStatus;

    use super::*;

    /// The node `id` at `a:ID`, of a cluster with these members.
    pub(crate) fn node(id: u64, leader: u64, members: &[(u64, &str)]) -> Found {
        let member = |id| MemberStatus { id, address: format!("a:{id}"), ..Default::default() };
        let names = members.iter().map(|(id, name)| (id.to_string(), name.to_owned())).collect();
        let status = NodeStatus {
            id,
            leader: Some(leader),
            address: format!("a:{id}"),
            members: members.iter().map(|(id, _)| member(*id)).collect(),
            details: [(MEMBER_NAMES.to_owned(), names)].into_iter().collect(),
            ..Default::default()
        };
        (format!("a:{id}"), Ok(status))
    }
}
