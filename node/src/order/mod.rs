//! Orders: what only a leader carries out, and their way to it.
//!
//! A call makes an order (`message`) and hands it to `submit`. If another node leads, `forward` sends it
//! there, and `receive` takes it. On the leader, `carry_out` calls Raft. `whois` is what comes of the other
//! questions that `forward` asks. `stores` keeps orders from a twin that has the id of this cluster.

mod carry_out;
pub(crate) mod receive;
pub(crate) mod require_token;
pub(crate) mod submit;
