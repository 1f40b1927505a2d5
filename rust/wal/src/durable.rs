//! The two calls that make the store's writes survive a power cut.

use std::fs::File;
use std::io;
use std::path::Path;

pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
