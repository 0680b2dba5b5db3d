//! `Opener`: who opens a directory.

/// Who opens the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opener {
    Node,
    Tool,
    /// A tool that makes the directory ready for an earlier release. If it refuses, that release must still
    /// open a directory of its own, so format 6 stays.
    GoingBack,
    Reader,
}
