//! One log on the witness's disk: a directory with a header, and a file of pieces for each segment.
//!
//! A file is flushed before the next one is made. So only the last file can have a torn end.

use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use ring::digest::{SHA256, digest};

use crate::durable::{sync_directory, sync_file};
use crate::header::{Header, format_lsn};
use crate::message::LogSummary;
use crate::piece::{MOST_BYTES, Piece};
use crate::{Lsn, invalid_data};

const HEADER_FILE: &str = "header.json";
/// Marks a log that only a person removes.
const KEPT_FILE: &str = "kept";
/// The extension of a directory that is being made or removed.
pub const UNFINISHED: &str = "unfinished";
const CHECKSUM_BYTES: usize = 8;
/// A length and a checksum precede each piece.
const FRAME_BYTES: usize = 4 + CHECKSUM_BYTES;

pub struct Log {
    pub number: u64,
    pub header: Header,
    /// The header as the primary has sent it. The key depends on these bytes.
    pub header_text: String,
    pub last_piece: Option<Piece>,
    /// No record ends after this position. It is not stored: the leader says it again.
    pub cut_from: Option<Lsn>,
    dir: PathBuf,
    /// The start of each segment, and the valid bytes of its file. It is never empty.
    segments: VecDeque<(Lsn, u64)>,
    /// The last file, while this log is written.
    file: Option<File>,
    is_flushed: bool,
}

impl Log {
    pub fn create(store_dir: &Path, number: u64, header_text: &str, begin: Lsn) -> io::Result<Self> {
        if Header::parse(header_text.as_bytes())?.segment_start(begin) != begin {
            return Err(invalid_data("a log must begin with a segment"));
        }
        let dir = store_dir.join(format!("{number:010}"));
        let draft = dir.with_extension(UNFINISHED);
        fs::DirBuilder::new().mode(0o700).create(&draft)?;
        let mut header = create_file(&draft.join(HEADER_FILE))?;
        header.write_all(header_text.as_bytes())?;
        sync_file(&header)?;
        create_file(&segment_path(&draft, begin))?;
        sync_directory(&draft)?;
        fs::rename(&draft, &dir)?;
        sync_directory(store_dir)?;
        Self::read(dir, number)
    }

    /// Reads a log, and changes nothing.
    pub fn read(dir: PathBuf, number: u64) -> io::Result<Self> {
        let header_text = fs::read_to_string(dir.join(HEADER_FILE))?;
        let header = Header::parse(header_text.as_bytes())?;
        let mut segments = list_last_run(&dir, header.segment_bytes)?;
        loop {
            let count = segments.len();
            let Some((start, bytes)) = segments.back_mut() else {
                return Err(invalid_data("it has no file of WAL"));
            };
            let mut reader = PieceReader::open(&segment_path(&dir, *start), *start)?;
            let mut last_piece = None;
            while let Some(piece) = reader.read_piece()? {
                last_piece = Some(piece);
            }
            *bytes = reader.valid_bytes;
            if last_piece.is_some() || count == 1 {
                return Ok(Self {
                    number,
                    header,
                    header_text,
                    last_piece,
                    cut_from: None,
                    dir,
                    segments,
                    file: None,
                    is_flushed: true,
                });
            }
            segments.pop_back();
        }
    }

    /// Cuts a torn end off, and flushes the rest. A killed process may have left it unflushed.
    pub fn open_for_append(&mut self) -> io::Result<()> {
        let (start, bytes) = self.last_segment();
        let file = OpenOptions::new().append(true).open(segment_path(&self.dir, start))?;
        file.set_len(bytes)?;
        sync_file(&file)?;
        for (later, _) in list_segments(&self.dir)?.into_iter().filter(|(one, _)| *one > start) {
            fs::remove_file(segment_path(&self.dir, later))?;
        }
        sync_directory(&self.dir)?;
        self.file = Some(file);
        Ok(())
    }

    pub fn begin(&self) -> Lsn {
        self.segments[0].0
    }

    pub fn end(&self) -> Lsn {
        self.last_piece.as_ref().map_or(self.begin(), Piece::end)
    }

    /// The end of the WAL that may hold commits.
    pub fn records_end(&self) -> Lsn {
        self.cut_from.unwrap_or(self.end())
    }

    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|(_, bytes)| bytes).sum()
    }

    fn last_segment(&self) -> (Lsn, u64) {
        self.segments[self.segments.len() - 1]
    }

    pub fn summarize(&self) -> LogSummary {
        LogSummary {
            log: self.number,
            system_identifier: self.header.system_identifier.clone(),
            term: self.header.term,
            timeline: self.header.timeline,
            begin: self.begin(),
            end: self.end(),
            bytes: self.bytes(),
            diverged: Some(self.is_kept()),
        }
    }

    /// Appends a piece, and returns the bytes that it takes. After an error, read the log again.
    pub fn append(&mut self, piece: Piece) -> io::Result<u64> {
        let segment = self.header.segment_start(piece.start);
        if piece.start != self.end() || piece.end() > segment + self.header.segment_bytes {
            let (start, end) = (format_lsn(piece.start), format_lsn(self.end()));
            return Err(invalid_data(format!("the piece at {start} does not fit after {end}")));
        }
        if segment != self.last_segment().0 {
            self.flush()?;
            self.file = Some(create_file(&segment_path(&self.dir, segment))?);
            sync_directory(&self.dir)?;
            self.segments.push_back((segment, 0));
        }
        let body = piece.encode();
        let frame = [&(body.len() as u32).to_be_bytes()[..], &compute_checksum(&body), &body].concat();
        let file = self.file.as_mut().ok_or_else(|| invalid_data("the log is not open"))?;
        self.is_flushed = false;
        file.write_all(&frame)?;
        let last = self.segments.len() - 1;
        self.segments[last].1 += frame.len() as u64;
        self.last_piece = Some(piece);
        Ok(frame.len() as u64)
    }

    pub fn flush(&mut self) -> io::Result<()> {
        if let Some(file) = self.file.as_ref().filter(|_| !self.is_flushed) {
            sync_file(file)?;
        }
        self.is_flushed = true;
        Ok(())
    }

    /// Removes the segments before the one with `keep_from`, but never the last.
    pub fn trim(&mut self, keep_from: Lsn) -> io::Result<()> {
        let first = self.header.segment_start(keep_from).min(self.last_segment().0);
        if self.begin() >= first {
            return Ok(());
        }
        // The listing also has files that a power cut has brought back.
        for (start, _) in list_segments(&self.dir)?.into_iter().filter(|(one, _)| *one < first) {
            fs::remove_file(segment_path(&self.dir, start))?;
        }
        self.segments.retain(|(start, _)| *start >= first);
        Ok(())
    }

    pub fn mark_kept(&self) -> io::Result<()> {
        File::create(self.dir.join(KEPT_FILE))?;
        sync_directory(&self.dir)
    }

    pub fn is_kept(&self) -> bool {
        self.dir.join(KEPT_FILE).exists()
    }

    pub fn remove(self) -> io::Result<()> {
        let doomed = self.dir.with_extension(UNFINISHED);
        fs::rename(&self.dir, &doomed)?;
        sync_directory(self.dir.parent().unwrap_or(&self.dir))?;
        fs::remove_dir_all(doomed)
    }

    /// The pieces from the segment with `from` on. It always has the last segment.
    pub fn read_pieces(&self, from: Lsn) -> LogReader {
        let first = self.header.segment_start(from).min(self.last_segment().0);
        LogReader {
            dir: self.dir.clone(),
            segment_bytes: self.header.segment_bytes,
            at: first.max(self.begin()),
            end: self.end(),
            reader: None,
        }
    }
}

/// Reads a log up to the end that it had when this was made.
pub struct LogReader {
    dir: PathBuf,
    segment_bytes: u64,
    at: Lsn,
    end: Lsn,
    reader: Option<PieceReader>,
}

impl LogReader {
    pub fn read_piece(&mut self) -> io::Result<Option<Piece>> {
        if self.at >= self.end {
            return Ok(None);
        }
        let reader = match &mut self.reader {
            Some(reader) if !self.at.is_multiple_of(self.segment_bytes) => reader,
            place => place.insert(PieceReader::open(&segment_path(&self.dir, self.at), self.at)?),
        };
        let damaged = || invalid_data(format!("the stored WAL is damaged at {}", format_lsn(self.at)));
        let piece = reader.read_piece()?.ok_or_else(damaged)?;
        self.at = piece.end();
        Ok(Some(piece))
    }
}

struct PieceReader {
    file: BufReader<File>,
    at: Lsn,
    valid_bytes: u64,
}

impl PieceReader {
    fn open(path: &Path, at: Lsn) -> io::Result<Self> {
        let file = BufReader::new(File::open(path)?);
        Ok(Self {
            file,
            at,
            valid_bytes: 0,
        })
    }

    /// `None` at the end of the file, or at a torn or damaged piece.
    fn read_piece(&mut self) -> io::Result<Option<Piece>> {
        let frame = self.read_bytes(FRAME_BYTES)?;
        let Some((length, checksum)) = frame.split_first_chunk() else {
            return Ok(None);
        };
        let body = self.read_bytes((u32::from_be_bytes(*length) as usize).min(MOST_BYTES))?;
        let is_next = |piece: &Piece| piece.start == self.at && checksum == compute_checksum(&body);
        let piece = Piece::parse(&body).ok().filter(is_next);
        if let Some(piece) = &piece {
            self.at = piece.end();
            self.valid_bytes += (FRAME_BYTES + body.len()) as u64;
        }
        Ok(piece)
    }

    fn read_bytes(&mut self, most: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(most);
        self.file.by_ref().take(most as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

fn compute_checksum(body: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let sum = digest(&SHA256, body);
    std::array::from_fn(|index| sum.as_ref()[index])
}

pub fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create_new(true).mode(0o600).open(path)
}

fn segment_path(dir: &Path, start: Lsn) -> PathBuf {
    dir.join(format!("{start:016X}.pieces"))
}

/// The start and the size of each file, the oldest first.
fn list_segments(dir: &Path) -> io::Result<Vec<(Lsn, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let digits = name.to_str().and_then(|name| name.strip_suffix(".pieces"));
        if let Some(start) = digits.and_then(|digits| Lsn::from_str_radix(digits, 16).ok()) {
            found.push((start, entry.metadata()?.len()));
        }
    }
    found.sort_unstable();
    Ok(found)
}

/// The files after the last hole. A power cut can undo a part of a trim.
fn list_last_run(dir: &Path, segment_bytes: u64) -> io::Result<VecDeque<(Lsn, u64)>> {
    let all = list_segments(dir)?;
    let last = all.chunk_by(|one, next| next.0 - one.0 == segment_bytes).next_back();
    Ok(last.unwrap_or_default().iter().copied().collect())
}
