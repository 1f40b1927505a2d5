//! The two calls that make the store's writes survive a power cut. The tests' disk watches them.

use std::fs::File;
use std::io;
use std::path::Path;

pub fn sync_file(file: &File) -> io::Result<()> {
    #[cfg(test)]
    crate::tests::power_cut::record_sync(file);
    file.sync_data()
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = File::open(path)?;
    #[cfg(test)]
    crate::tests::power_cut::record_sync(&directory);
    directory.sync_all()
}
