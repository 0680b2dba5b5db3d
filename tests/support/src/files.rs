//! Copies of directories, and the stored files of earlier releases.

use std::fs;
use std::path::Path;
use std::process::Command;

/// Copies the directory `from`, with all that is in it, to `to`.
pub fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let copy = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_dir(&entry.path(), &copy);
        } else {
            fs::copy(entry.path(), copy).unwrap();
        }
    }
}

/// Unpacks an archive of `tests/golden` in the directory of a package into `dir`.
pub fn unpack_into(dir: &Path, package: &str, archive: &str) {
    let archive = Path::new(package).join("tests/golden").join(archive);
    let status = Command::new("tar").arg("-xozf").arg(&archive).current_dir(dir).status().unwrap();
    assert!(status.success(), "{} cannot be unpacked", archive.display());
}
