//! The two calls that make the store's writes survive a power cut. The tests' disk watches them.

use std::fs::File;
use std::io;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

#[cfg(test)]
thread_local! {
    /// Sees each file and directory before its sync.
    pub static WATCHER: std::cell::Cell<fn(&File)> = const { std::cell::Cell::new(|_| ()) };
}

pub fn sync_file(file: &File) -> io::Result<()> {
    #[cfg(test)]
    WATCHER.get()(file);
    file.sync_data().or_else(|error| {
        // Linux now calls the unwritten pages clean, so a later flush would succeed. Drop them
        // from its cache: the file is then read again from the disk.
        posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        Err(error)
    })
}

/// Makes the names in a directory durable.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    let directory = File::open(path)?;
    #[cfg(test)]
    WATCHER.get()(&directory);
    directory.sync_all()
}
