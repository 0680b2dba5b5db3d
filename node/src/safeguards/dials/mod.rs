//! Finds the leaders that nobody can dial, and makes them hand over.
//!
//! Heartbeats and their answers travel on connections that the leader has opened. So it stays the leader if a
//! firewall, a certificate or a name keeps all others from connecting to it, and no write reaches it. Raft
//! itself notices nothing.
//!
//! Therefore each node regularly opens a new connection to the nodes that lead its groups. If that fails, it
//! also dials the other voters. It tells the results to whoever asks. A leader asks on connections of its
//! own, and alone decides. All this is done once for each pair of nodes, however many groups they share, and
//! wakes no group. The reports also say who has room on its disk, so a leader without room hands over here too.
//!
//! - `peers`: the nodes that matter to this one. `knowledge`: who could dial whom. `report`: what this node tells.
//! - `judge`: whether a leader hands over, and to whom. `slow_disk`: whether this node asks not to lead.
//! - `round`: the task that dials, asks and hands over.
//!
//! Nodes of release 0.2.0 answer that they do not know the path. So they can be dialled, and report nothing.

mod judge;
pub(crate) mod knowledge;
mod peers;
pub(crate) mod report;
pub(crate) mod round;
mod slow_disk;
