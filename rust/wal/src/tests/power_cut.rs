//! Cuts the power before each sync, and after each step of the store.
//!
//! What was synced stays. Each other name may be old or new. Each other byte may be there, be
//! missing, or be zero.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::{QUARTER, SEGMENT, Scratch, build_header, build_piece, check_pieces, write_log};
use crate::Lsn;
use crate::durable::WATCHER;
use crate::message::Start;
use crate::store::{Store, read_logs};

const CUTS_PER_MOMENT: usize = 4;

/// What the store has confirmed, and was not told to drop.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    term: u64,
    begin: Lsn,
    end: Lsn,
}

#[derive(Default)]
struct Disk {
    root: PathBuf,
    dice: u64,
    /// Every inode that was seen. It stays open, so that its number is not used again.
    inodes: BTreeMap<u64, File>,
    synced_bytes: BTreeMap<u64, Vec<u8>>,
    synced_names: BTreeMap<u64, BTreeMap<OsString, u64>>,
    promise: Promise,
    cuts: Vec<(Scratch, Promise)>,
}

thread_local! {
    static DISK: RefCell<Option<Disk>> = const { RefCell::new(None) };
}

fn with_disk(work: impl FnOnce(&mut Disk)) {
    DISK.with_borrow_mut(|disk| disk.as_mut().map(work));
}

fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

fn record_sync(file: &File) {
    with_disk(|disk| {
        disk.cut_power();
        let inode = disk.remember(&path_of(file));
        if file.metadata().unwrap().is_dir() {
            let names = disk.list_names(inode);
            disk.synced_names.insert(inode, names);
        } else {
            disk.synced_bytes.insert(inode, fs::read(path_of(file)).unwrap());
        }
    });
}

impl Disk {
    fn roll(&mut self, sides: usize) -> usize {
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.dice >> 33) as usize % sides
    }

    fn remember(&mut self, path: &Path) -> u64 {
        let file = File::open(path).unwrap();
        let inode = file.metadata().unwrap().ino();
        self.inodes.entry(inode).or_insert(file);
        inode
    }

    fn list_names(&mut self, inode: u64) -> BTreeMap<OsString, u64> {
        let entries = fs::read_dir(path_of(&self.inodes[&inode])).unwrap().map(Result::unwrap);
        entries
            .map(|entry| (entry.file_name(), self.remember(&entry.path())))
            .collect()
    }

    fn cut_power(&mut self) {
        for _ in 0..CUTS_PER_MOMENT {
            let (copy, root) = (Scratch::create(), self.remember(&self.root.clone()));
            self.copy_survivors(root, &copy.0);
            self.cuts.push((copy, self.promise));
        }
    }

    fn copy_survivors(&mut self, inode: u64, to: &Path) {
        if self.inodes[&inode].metadata().unwrap().is_file() {
            let mut bytes = self.synced_bytes.get(&inode).cloned().unwrap_or_default();
            let now = fs::read(path_of(&self.inodes[&inode])).unwrap();
            let unsynced = now.get(bytes.len()..).unwrap_or_default();
            bytes.extend_from_slice(&unsynced[..self.roll(unsynced.len() + 1)]);
            bytes.resize(bytes.len() + self.roll(2) * unsynced.len(), 0);
            return fs::write(to, bytes).unwrap();
        }
        fs::create_dir_all(to).unwrap();
        let versions = [
            self.synced_names.get(&inode).cloned().unwrap_or_default(),
            self.list_names(inode),
        ];
        for name in versions.iter().flat_map(BTreeMap::keys).collect::<BTreeSet<_>>() {
            if let Some(child) = versions[self.roll(2)].get(name) {
                self.copy_survivors(*child, &to.join(name));
            }
        }
    }
}

/// Writes two terms, with flushes, trims and the removal of the first log.
fn write_two_terms(store: &mut Store) {
    for (term, begin) in [(1, 0), (2, 2 * SEGMENT)] {
        let (writer, _) = store.open(build_header(term, 1, ""), 0).unwrap();
        store.start(&writer, Start::Begin(begin)).unwrap();
        for step in 0..14 {
            store.append(&writer, build_piece(begin + step * QUARTER)).unwrap();
            if step == 13 {
                with_disk(|disk| disk.promise.begin = begin + 2 * SEGMENT);
                store.trim(&writer, begin + 2 * SEGMENT).unwrap();
            }
            if step % 3 == 1 {
                let flushed = store.flush(&writer).unwrap();
                let (begin, end) = (flushed.begin.max(begin), flushed.end);
                with_disk(|disk| disk.promise = Promise { term, begin, end });
            }
            with_disk(Disk::cut_power);
        }
    }
}

/// A process is killed before its flush. The next one confirms that WAL without writing any.
fn resume_after_kill(dir: &Path) {
    let (mut killed, header) = (Store::new(dir, None), build_header(2, 1, ""));
    let writer = write_log(&mut killed, &header, Start::Resume, 0);
    let at = killed.flush(&writer).unwrap().end;
    killed.append(&writer, build_piece(at)).unwrap();
    write_log(&mut Store::new(dir, None), &header, Start::Resume, 0);
    with_disk(|disk| disk.promise.end = at + QUARTER);
    with_disk(Disk::cut_power);
}

#[test]
fn all_that_was_confirmed_survives_a_power_cut_and_the_store_goes_on() {
    let dir = Scratch::create();
    WATCHER.set(record_sync);
    DISK.set(Some(Disk {
        root: dir.0.clone(),
        ..Disk::default()
    }));
    write_two_terms(&mut Store::new(&dir.0, None));
    resume_after_kill(&dir.0);
    let cuts = DISK.take().unwrap().cuts;
    assert!(cuts.len() > 200, "only {} cuts", cuts.len());
    for (copy, promise) in cuts {
        let logs = read_logs(&copy.0).unwrap();
        logs.iter().for_each(check_pieces);
        let mut of_term = logs.iter().filter(|log| log.header.term == promise.term);
        let is_kept = of_term.any(|log| log.begin() <= promise.begin && log.end() >= promise.end);
        assert!(is_kept || promise.term == 0, "{promise:?} is broken");

        let (header, start, end) = logs.last().map_or((build_header(1, 1, ""), Start::Begin(0), 0), |log| {
            (log.header_text.clone(), Start::Resume, log.end())
        });
        write_log(&mut Store::new(&copy.0, None), &header, start, end + SEGMENT);
        let newest = read_logs(&copy.0).unwrap().pop().unwrap();
        assert_eq!(newest.end(), end + SEGMENT);
        check_pieces(&newest);
    }
}
