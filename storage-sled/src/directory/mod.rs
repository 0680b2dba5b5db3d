//! The directory of a store, apart from what its files contain.
//!
//! - `names`: the names of its files. `files`: lists, creates and removes them.
//! - `disk`: file operations as a trait, and their real implementation.
//! - `marker`: a text file that describes the directory. It is read before sled opens any file.
//! - `lock`: locks out other processes, and records which one holds the directory.
//! - `aside`: moves the files into a subdirectory. `sharing`: allows unrelated files next to them.
//! - `ballast`: keeps space for the records that freeing a full disk needs.
//! - `id`: generates random ids.
//! - `error`: why a directory cannot be opened.

pub(crate) mod aside;
pub(crate) mod ballast;
pub(crate) mod disk;
pub(crate) mod error;
pub(crate) mod files;
pub(crate) mod id;
pub(crate) mod lock;
pub(crate) mod marker;
pub(crate) mod names;
pub(crate) mod sharing;
