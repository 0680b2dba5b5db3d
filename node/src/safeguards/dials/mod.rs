//! Finds leaders that the other nodes cannot connect to, and makes them transfer their leadership.
//!
//! Heartbeats and their responses travel on connections that the leader opened. So if a firewall, a certificate or a name
//! keeps all other nodes from connecting to it, it stays the leader, but no forwarded write reaches it. Raft itself notices
//! nothing. The same goes for a link that loses only large packets.
//!
//! Each node therefore regularly *dials* the nodes that lead its groups: it sends a padded request on a new connection. If
//! that fails, it also dials the other voters. It reports the results to anyone who asks. A leader asks over its own connections,
//! and decides alone. All this happens once per pair of nodes, however many groups they share, and wakes no quiescent group.
//! The reports also carry each node's free disk space, so a leader with a full disk transfers its leadership here too.
//!
//! | module | purpose |
//! |---|---|
//! | `peers` | The nodes that matter to this one |
//! | `knowledge` | Who could dial whom |
//! | `report` | What this node reports to the others |
//! | `judge` | Whether a leader transfers its leadership, and to whom |
//! | `slow_disk` | Whether this node asks not to be given leaderships |
//! | `round` | The task that dials, asks and transfers |
//!
//! Nodes on release 0.2.0 respond that they do not know the route. So dialling them succeeds, but they report nothing.

mod judge;
pub(crate) mod knowledge;
mod peers;
pub(crate) mod report;
pub(crate) mod round;
mod slow_disk;
