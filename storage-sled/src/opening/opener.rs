//! `Opener`: who opens a directory.

/// Who opens the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opener {
    Node,
    Tool,
    /// A tool that prepares the directory for an earlier release. If it refuses, that release must still be able
    /// to open a directory that it wrote, so format 6 is not upgraded.
    GoingBack,
    Reader,
}
