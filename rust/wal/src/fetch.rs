//! `list` and `fetch`: read a store, over the network or from a copy of its directory.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::cipher::{LogSecret, read_secret};
use crate::durable::{sync_directory, sync_file};
use crate::header::{Header, format_lsn};
use crate::log::{Log, LogReader, create_file};
use crate::message::{Control, Inbox, LogSummary, Message};
use crate::piece::{MOST_WAL_BYTES, Piece};
use crate::store::{choose_log, read_logs};
use crate::tls::{WitnessStream, connect_to_witness};
use crate::{Lsn, invalid_data, limit_time, with_subject};

const ANSWER_WITHIN: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub enum Source {
    Witness { host: String, port: u16, tls_dir: PathBuf },
    Directory(PathBuf),
}

#[derive(Debug)]
pub struct FetchOptions {
    pub source: Source,
    /// Any of them may be the log's secret.
    pub secret_files: Vec<PathBuf>,
    /// `None`: the newest.
    pub log: Option<u64>,
    pub from: Lsn,
    pub into: PathBuf,
}

pub enum Pieces {
    Remote(Box<WitnessStream>, Inbox),
    Local(LogReader),
}

impl Pieces {
    async fn read_piece(&mut self) -> io::Result<Option<Piece>> {
        match self {
            Self::Local(reader) => reader.read_piece(),
            Self::Remote(stream, inbox) => match limit_time(ANSWER_WITHIN, inbox.receive(stream)).await? {
                Message::Piece(piece) => Ok(Some(piece)),
                Message::Control(Control::End) => Ok(None),
                other @ Message::Control(_) => Err(other.into_error()),
            },
        }
    }
}

pub async fn ask_witness(host: &str, port: u16, tls_dir: &Path, request: Control) -> io::Result<(Message, Pieces)> {
    let mut stream = connect_to_witness(tls_dir, host, port).await?;
    let mut inbox = Inbox::default();
    Message::from(request).send(&mut stream).await?;
    let answer = limit_time(ANSWER_WITHIN, inbox.receive(&mut stream)).await?;
    Ok((answer, Pieces::Remote(Box::new(stream), inbox)))
}

/// Returns what the witness says that it has, the oldest log first. Only a fetch proves it.
pub async fn list_logs(source: &Source) -> io::Result<Value> {
    Ok(json!({ "logs": read_summaries(source).await? }))
}

async fn read_summaries(source: &Source) -> io::Result<Vec<LogSummary>> {
    Ok(match source {
        Source::Directory(dir) => read_logs(dir)?.iter().map(Log::summarize).collect(),
        Source::Witness { host, port, tls_dir } => match ask_witness(host, *port, tls_dir, Control::List).await?.0 {
            Message::Control(Control::Logs(logs)) => logs,
            other => return Err(other.into_error()),
        },
    })
}

async fn open_log(source: &Source, log: Option<u64>, from: Lsn) -> io::Result<(String, Pieces)> {
    match source {
        Source::Directory(dir) => {
            let log = choose_log(read_logs(dir)?, log)?;
            Ok((log.header_text.clone(), Pieces::Local(log.read_pieces(from))))
        }
        Source::Witness { host, port, tls_dir } => {
            match ask_witness(host, *port, tls_dir, Control::Fetch { log, from }).await? {
                (Message::Control(Control::Header(text)), pieces) => Ok((text, pieces)),
                (other, _) => Err(other.into_error()),
            }
        }
    }
}

/// Writes a log as whole segments with its history file, and describes them.
///
/// The last segment is filled with zeros: Postgres would ignore a `.partial` file without a word.
/// If the log is damaged or the witness falls silent, `problem` says why the WAL ends early.
pub async fn fetch_log(options: &FetchOptions) -> io::Result<Value> {
    let mut log = ProvenLog::open(&options.source, &options.secret_files, options.log, options.from).await?;
    let header = log.header.clone();
    let mut begin = log.at;
    let mut writer = SegmentWriter::create(&options.into, &header, begin)?;
    let mut problem = writer.copy_log(&mut log).await?;
    if problem.is_none() && options.log.is_none() {
        problem = match open_longer_log(options, &writer).await {
            Ok(Some(mut longer)) => writer.copy_log(&mut longer).await?,
            Ok(None) => None,
            Err(error) => Some(format!("an earlier term's log can't be read: {error}")),
        };
    }
    writer.finish_segment()?;
    if options.log.is_none()
        && options.from < begin
        && let Err(error) = add_earlier_logs(options, &writer, &mut begin).await
    {
        eprintln!("flightmode-wal: an earlier log can't be read: {error}");
    }
    sync_directory(&options.into)?;
    Ok(json!({
        "system_identifier": header.system_identifier,
        "term": header.term,
        "timeline": header.timeline,
        "segment_bytes": header.segment_bytes,
        "begin": begin,
        "end": writer.end,
        "problem": problem,
    }))
}

/// Adds the segments before `begin` from older logs, and lowers `begin`.
///
/// After a long outage of the backups, a new primary no longer has all the WAL that they lack.
async fn add_earlier_logs(options: &FetchOptions, written: &SegmentWriter<'_>, begin: &mut Lsn) -> io::Result<()> {
    for older in read_summaries(&options.source).await?.iter().rev() {
        let overlaps = older.begin.max(options.from) < *begin && *begin < older.end;
        if overlaps && older.system_identifier == written.header.system_identifier {
            let mut log =
                ProvenLog::open(&options.source, &options.secret_files, Some(older.log), options.from).await?;
            let first = log.at;
            let fits = copy_until_overlap(&mut log, written, *begin).await;
            if matches!(fits, Ok(true)) {
                *begin = first;
                continue;
            }
            for at in (first..log.at.min(*begin)).step_by(written.header.segment_bytes as usize) {
                fs::remove_file(written.dir.join(written.header.segment_name(at)))?;
            }
            fits?;
        }
    }
    Ok(())
}

/// Writes the log's segments before `until`. Returns whether it goes on with the WAL that is written there.
async fn copy_until_overlap(log: &mut ProvenLog, written: &SegmentWriter<'_>, until: Lsn) -> io::Result<bool> {
    let (dir, header, end, file) = (written.dir, written.header, log.at, None);
    let shared_end = header.find_shared_end(&log.header).min(written.end);
    if until <= log.at || shared_end <= until {
        return Ok(false);
    }
    let mut writer = SegmentWriter { dir, header, end, file };
    while let Some(theirs) = log.read_wal().await? {
        if writer.end == until {
            let mut ours = vec![0; (shared_end - until).min(theirs.len() as u64) as usize];
            File::open(dir.join(header.segment_name(until)))?.read_exact(&mut ours)?;
            return Ok(theirs.starts_with(&ours));
        }
        writer.append(&theirs)?;
    }
    Ok(false)
}

/// Opens the log of an earlier term at the writer's end, if it has the same WAL and more.
///
/// Each term sends the needed WAL again. Until it has caught up, only that log has the last commits.
async fn open_longer_log(options: &FetchOptions, writer: &SegmentWriter<'_>) -> io::Result<Option<ProvenLog>> {
    let (header, from) = (writer.header, writer.header.segment_start(writer.end - 1));
    let is_longer = |log: &LogSummary| {
        let is_earlier = log.system_identifier == header.system_identifier && log.term < header.term;
        is_earlier && log.timeline == header.timeline && log.begin <= from && log.end > writer.end
    };
    let logs = read_summaries(&options.source).await?;
    let Some(longest) = logs.into_iter().filter(is_longer).max_by_key(|log| log.end) else {
        return Ok(None);
    };
    let mut log = ProvenLog::open(&options.source, &options.secret_files, Some(longest.log), from).await?;
    if !log.header.has_same_timeline(header) || log.at != from {
        return Ok(None);
    }
    let mut written = File::open(writer.dir.join(header.segment_name(from)))?;
    while log.at < writer.end {
        let mut ours = vec![0; (writer.end - log.at).min(MOST_WAL_BYTES as u64) as usize];
        let Some(mut theirs) = log.read_wal().await? else {
            return Ok(None);
        };
        ours.truncate(theirs.len());
        written.read_exact(&mut ours)?;
        if !theirs.starts_with(&ours) {
            return Ok(None);
        }
        log.put_back(theirs.split_off(ours.len()));
    }
    Ok(Some(log))
}

/// Decrypts a log in order. It begins with a segment, and its first piece has proven its header.
pub struct ProvenLog {
    pub header: Header,
    secret: LogSecret,
    pieces: Pieces,
    /// The position of the next WAL.
    pub at: Lsn,
    unread: Vec<u8>,
}

impl ProvenLog {
    pub async fn open(source: &Source, secret_files: &[PathBuf], log: Option<u64>, from: Lsn) -> io::Result<Self> {
        let (header_text, mut pieces) = open_log(source, log, from).await?;
        let header = Header::parse(header_text.as_bytes())?;
        let first = (pieces.read_piece().await?).ok_or_else(|| invalid_data("the witness's log has no WAL yet"))?;
        let secret = find_secret(secret_files, &header_text, &first)?;
        let at = header.segment_start(first.start);
        let unread = open_piece(&secret, &first, at)?;
        Ok(Self {
            header,
            secret,
            pieces,
            at,
            unread,
        })
    }

    pub async fn read_wal(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.unread.is_empty() {
            let Some(piece) = self.pieces.read_piece().await? else {
                return Ok(None);
            };
            self.unread = open_piece(&self.secret, &piece, self.at)?;
        }
        self.at += self.unread.len() as u64;
        Ok(Some(std::mem::take(&mut self.unread)))
    }

    /// Takes back the end of what was just read.
    fn put_back(&mut self, wal: Vec<u8>) {
        self.at -= wal.len() as u64;
        self.unread = wal;
    }
}

fn find_secret(files: &[PathBuf], header_text: &str, piece: &Piece) -> io::Result<LogSecret> {
    for file in files {
        let secret = LogSecret::derive(&read_secret(file)?, header_text.as_bytes());
        if secret.open(piece).is_ok() {
            return Ok(secret);
        }
    }
    Err(invalid_data("the witness's WAL has another secret, or was changed"))
}

fn open_piece(secret: &LogSecret, piece: &Piece, at: Lsn) -> io::Result<Vec<u8>> {
    if piece.start != at {
        return Err(invalid_data(format!("the WAL at {} is missing", format_lsn(at))));
    }
    secret.open(piece)
}

struct SegmentWriter<'a> {
    dir: &'a Path,
    header: &'a Header,
    end: Lsn,
    file: Option<File>,
}

impl<'a> SegmentWriter<'a> {
    /// Makes the directory, so that no older file can pass for a fetched one.
    fn create(dir: &'a Path, header: &'a Header, begin: Lsn) -> io::Result<Self> {
        fs::DirBuilder::new()
            .mode(0o700)
            .create(dir)
            .map_err(with_subject(dir.display()))?;
        if !header.history.is_empty() {
            let mut file = create_file(&dir.join(format!("{:08X}.history", header.timeline)))?;
            file.write_all(header.history.as_bytes())?;
            sync_file(&file)?;
        }
        let (end, file) = (begin, None);
        Ok(Self { dir, header, end, file })
    }

    /// Returns why the log ends early, if it does.
    async fn copy_log(&mut self, log: &mut ProvenLog) -> io::Result<Option<String>> {
        loop {
            match log.read_wal().await {
                Ok(Some(wal)) => self.append(&wal).map_err(with_subject(self.dir.display()))?,
                Ok(None) => return Ok(None),
                Err(error) => return Ok(Some(error.to_string())),
            }
        }
    }

    fn append(&mut self, wal: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            place => place.insert(create_file(&self.dir.join(self.header.segment_name(self.end)))?),
        };
        file.write_all(wal)?;
        self.end += wal.len() as u64;
        if self.end.is_multiple_of(self.header.segment_bytes) {
            self.finish_segment()?;
        }
        Ok(())
    }

    fn finish_segment(&mut self) -> io::Result<()> {
        let Some(mut file) = self.file.take() else {
            return Ok(());
        };
        // Real zeros, not a hole: PostgreSQL goes on writing here, and must not meet a full disk then.
        let missing = self.header.segment_bytes - file.metadata()?.len();
        io::copy(&mut io::repeat(0).take(missing), &mut file)?;
        sync_file(&file)
    }
}
