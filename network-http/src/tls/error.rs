//! `TlsError`: why certificates cannot be used.

/// Why the files cannot be used. The text says which file, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(pub(super) String);
