//! Orders: what only a leader carries out, and their way to it.

pub(crate) mod carry_out;
pub(crate) mod forward;
pub(crate) mod whois;
