//! The directory of a store, apart from what its files contain.
//!
//! - `names`: what its files are called. `files`: lists, creates and removes them.
//! - `disk`: changes of files as a trait, and the real ones.
//! - `marker`: a text file that describes the directory. It is read before sled opens any file.
//! - `lock`: keeps other processes away, and says which one has the directory.
//! - `aside`: moves the files into a subdirectory. `sharing`: lets files of others lie beside them.
//! - `id`: draws random ids.
//! - `error`: why a directory cannot be opened.

pub(crate) mod aside;
pub(crate) mod disk;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod id;
pub(crate) mod lock;
pub(crate) mod marker;
pub(crate) mod names;
pub(crate) mod sharing;
