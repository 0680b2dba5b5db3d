//! Skips a command on which the application fails, if an operator asks for it. `docs/internals/skipping.md` has the
//! protocol.
//!
//! - `report`: what one replica says about such commands. Asking for it can also pass on the operator's request.
//! - `request`: the operator's calls. `assessment` explains the reports to the operator.
//! - `driver`: the task that takes this node's replicas through a skip.

pub(crate) mod assessment;
pub(crate) mod driver;
pub(crate) mod report;
pub(crate) mod request;
