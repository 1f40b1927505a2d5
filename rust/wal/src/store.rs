//! All logs of the witness. Only the newest one is written, and only by the newest connection.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::statvfs;

use crate::header::Header;
use crate::log::{Log, UNFINISHED};
use crate::message::{Progress, Start};
use crate::piece::{LastPiece, Piece};
use crate::{Lsn, with_subject};

/// This much of the disk stays free for etcd, or a tenth of a small disk.
const RESERVED_BYTES: u64 = 1 << 30;
/// A full store takes WAL again at this share of its limits, so that it doesn't flap.
const RESUME_AT: f64 = 0.9;

pub struct Store {
    dir: PathBuf,
    /// `None`: a quarter of the disk.
    most_bytes: Option<u64>,
    /// The oldest first.
    logs: Vec<Log>,
    /// The number of the only connection that may write.
    writer: u64,
}

/// The right to write, until another connection opens the store.
pub struct Writer {
    number: u64,
    header_text: String,
}

impl Store {
    pub fn new(dir: &Path, most_bytes: Option<u64>) -> Self {
        Self {
            dir: dir.to_owned(),
            most_bytes,
            logs: Vec::new(),
            writer: 0,
        }
    }

    /// Makes the caller the only writer. Also returns the newest log's end, if that is on the caller's timeline.
    ///
    /// It reads the logs again. That repairs what a failed write has left, and notices a log that
    /// a person has removed.
    pub fn open(&mut self, header_text: String, keep_from: Lsn) -> io::Result<(Writer, Option<LastPiece>)> {
        let header = Header::parse(header_text.as_bytes())?;
        self.logs = read_logs(&self.dir).inspect_err(|_| self.writer += 1)?;
        let is_of_cluster = |log: &&Log| log.header.system_identifier == header.system_identifier;
        let seen = self.logs.iter().filter(is_of_cluster).map(|log| log.header.term).max();
        if let Some(seen) = seen.filter(|seen| *seen > header.term) {
            self.reopen_newest().inspect_err(|_| self.writer += 1)?;
            let term = header.term;
            return Err(io::Error::other(format!(
                "it has WAL of term {seen}, and this is term {term}"
            )));
        }
        self.writer += 1;
        remove_unfinished(&self.dir)?;
        self.reopen_newest()?;
        if self.check_room(RESUME_AT).is_err() {
            self.make_room(&header, keep_from)?;
            self.check_room(RESUME_AT)?;
        }
        let newest = self.logs.last().filter(|log| log.header.has_same_timeline(&header));
        let last_piece = newest.and_then(|log| {
            let (header_text, piece) = (log.header_text.clone(), log.last_piece.clone()?);
            Some(LastPiece { header_text, piece })
        });
        let number = self.writer;
        Ok((Writer { number, header_text }, last_piece))
    }

    /// Only a full store does this before the sender has compared the newest log with its own WAL.
    ///
    /// Another timeline's WAL stays: it may have lost commits.
    fn make_room(&mut self, header: &Header, keep_from: Lsn) -> io::Result<()> {
        self.remove_needless_logs(keep_from)?;
        // A term that sends the WAL again must not need twice the room. A fetch joins the two logs.
        if let Some((newest, older)) = self.logs.split_last_mut() {
            let is_repeated = |log: &&mut Log| log.header.has_same_timeline(&newest.header) && !log.is_kept();
            for log in older.iter_mut().filter(is_repeated) {
                if !has_earlier_wal(log, newest, keep_from) {
                    log.trim(newest.end().saturating_sub(1))?;
                }
            }
        }
        let is_on_timeline = |log: &Log| header.supersedes(Lsn::MAX, &log.header, log.end()) && !log.is_kept();
        let mut logs = self.logs.iter_mut().filter(|log| is_on_timeline(log));
        logs.try_for_each(|log| log.trim(keep_from))
    }

    fn reopen_newest(&mut self) -> io::Result<()> {
        self.logs.last_mut().map_or(Ok(()), Log::open_for_append)
    }

    pub fn start(&mut self, writer: &Writer, start: Start) -> io::Result<()> {
        self.check_writer(writer)?;
        let (Start::Begin(begin) | Start::Diverge(begin)) = start else {
            return Ok(());
        };
        if let (Start::Diverge(_), Some(newest)) = (start, self.logs.last()) {
            newest.mark_kept()?;
        }
        let number = list_numbers(&self.dir)?.last().map_or(1, |(last, _)| last + 1);
        let mut log = Log::create(&self.dir, number, &writer.header_text, begin)?;
        log.open_for_append()?;
        self.logs.push(log);
        Ok(())
    }

    pub fn append(&mut self, writer: &Writer, piece: Piece) -> io::Result<u64> {
        self.check_room(1.0)?;
        self.written_log(writer)?.append(piece)
    }

    /// Returns what is now safe from a power cut.
    pub fn flush(&mut self, writer: &Writer) -> io::Result<Progress> {
        let newest = self.written_log(writer)?;
        newest.flush()?;
        let (mut begin, end) = (newest.begin(), newest.end());
        let mut older_logs = self.logs.len() - 1;
        if let Some((newest, older)) = self.logs.split_last() {
            for log in older.iter().rev() {
                let shared_end = log.end().min(newest.header.find_shared_end(&log.header));
                // A fetch joins such a log to the newest.
                if log.begin() < begin && begin < shared_end && !log.is_kept() {
                    begin = log.begin();
                    older_logs -= usize::from(newest.header.supersedes(Lsn::MAX, &log.header, log.records_end()));
                }
            }
        }
        Ok(Progress { begin, end, older_logs })
    }

    /// Removes the WAL before `keep_from`, and the logs that the newest has made needless.
    pub fn trim(&mut self, writer: &Writer, keep_from: Lsn) -> io::Result<()> {
        let newest = self.written_log(writer)?;
        newest.flush()?;
        newest.trim(keep_from)?;
        self.remove_needless_logs(keep_from)
    }

    /// Does nothing for the newest log, or for one that has grown since it was read.
    pub fn note_cut_tail(&mut self, number: u64, fork: Lsn, end: Lsn) {
        let mut older = self.logs.iter_mut().rev().skip(1);
        if let Some(log) = older.find(|log| (log.number, log.end()) == (number, end)) {
            log.cut_from = Some(fork);
        }
    }

    /// The newest log must be flushed.
    fn remove_needless_logs(&mut self, keep_from: Lsn) -> io::Result<()> {
        while let Some(index) = self.find_needless_log(keep_from) {
            self.logs.remove(index).remove()?;
        }
        Ok(())
    }

    fn find_needless_log(&self, keep_from: Lsn) -> Option<usize> {
        let (newest, older) = self.logs.split_last()?;
        older.iter().position(|log| {
            let is_superseded = newest.header.supersedes(newest.end(), &log.header, log.records_end());
            log.last_piece.is_none() || (is_superseded && !has_earlier_wal(log, newest, keep_from) && !log.is_kept())
        })
    }

    fn check_writer(&self, writer: &Writer) -> io::Result<()> {
        if writer.number != self.writer {
            return Err(io::Error::other("a newer connection sends the WAL"));
        }
        Ok(())
    }

    fn written_log(&mut self, writer: &Writer) -> io::Result<&mut Log> {
        self.check_writer(writer)?;
        let log = self.logs.last_mut().filter(|log| log.header_text == writer.header_text);
        log.ok_or_else(|| io::Error::other("no log was begun for this WAL"))
    }

    fn check_room(&self, share: f64) -> io::Result<()> {
        let disk = statvfs(&self.dir)?;
        let (total, free) = (
            disk.blocks() * disk.fragment_size(),
            disk.blocks_available() * disk.fragment_size(),
        );
        let (used, most) = (
            self.logs.iter().map(Log::bytes).sum::<u64>(),
            self.most_bytes.unwrap_or(total / 4),
        );
        let why = if used as f64 >= most as f64 * share {
            format!("its WAL has reached the limit of {} MB", most >> 20)
        } else if free as f64 * share < RESERVED_BYTES.min(total / 10) as f64 {
            "its disk is nearly full".to_owned()
        } else {
            return Ok(());
        };
        Err(io::Error::new(io::ErrorKind::StorageFull, why))
    }
}

/// Whether an older log has needed WAL from before the newest, whose primary no longer had that.
fn has_earlier_wal(older: &Log, newest: &Log, keep_from: Lsn) -> bool {
    older.begin().max(keep_from) < older.end().min(newest.begin())
}

fn list_numbers(dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).map_err(with_subject(dir.display()))? {
        let entry = entry?;
        if let Some(number) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) {
            found.push((u64::from(number), entry.path()));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// Fails for a log that can't be read. Passing over it would present older WAL as the newest.
pub fn read_logs(dir: &Path) -> io::Result<Vec<Log>> {
    let read = |(number, path): (u64, PathBuf)| Log::read(path.clone(), number).map_err(with_subject(path.display()));
    list_numbers(dir)?.into_iter().map(read).collect()
}

/// The log with this number, or the newest that has WAL.
pub fn choose_log(logs: Vec<Log>, number: Option<u64>) -> io::Result<Log> {
    let found = (logs.into_iter()).rfind(|log| number.map_or(log.last_piece.is_some(), |number| number == log.number));
    found.ok_or_else(|| io::Error::other("the witness has no such log of WAL"))
}

fn remove_unfinished(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == UNFINISHED) {
            fs::remove_dir_all(path)?;
        }
    }
    Ok(())
}
