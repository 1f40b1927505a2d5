//! `list` and `fetch`: read a store, over the network or from a copy of its directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{json, Value};

use crate::cipher::{read_secret, LogSecret};
use crate::durable::{sync_directory, sync_file};
use crate::header::{format_lsn, Header};
use crate::log::{create_file, Log, LogReader};
use crate::message::{Control, Inbox, Message};
use crate::piece::Piece;
use crate::store::{choose_log, read_logs};
use crate::tls::{connect_to_witness, WitnessStream};
use crate::{invalid_data, limit_time, with_subject, Lsn};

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

enum Pieces {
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

async fn ask_witness(host: &str, port: u16, tls_dir: &Path, request: Control) -> io::Result<(Message, Pieces)> {
    let mut stream = connect_to_witness(tls_dir, host, port).await?;
    let mut inbox = Inbox::default();
    Message::from(request).send(&mut stream).await?;
    let answer = limit_time(ANSWER_WITHIN, inbox.receive(&mut stream)).await?;
    Ok((answer, Pieces::Remote(Box::new(stream), inbox)))
}

/// Returns what the witness says that it has, the oldest log first. Only a fetch proves it.
pub async fn list_logs(source: &Source) -> io::Result<Value> {
    let logs = match source {
        Source::Directory(dir) => read_logs(dir)?.iter().map(Log::summarize).collect(),
        Source::Witness { host, port, tls_dir } => match ask_witness(host, *port, tls_dir, Control::List).await?.0 {
            Message::Control(Control::Logs(logs)) => logs,
            other => return Err(other.into_error()),
        },
    };
    Ok(json!({ "logs": logs }))
}

async fn open_log(options: &FetchOptions) -> io::Result<(String, Pieces)> {
    let (log, from) = (options.log, options.from);
    match &options.source {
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
    let (header_text, mut pieces) = open_log(options).await?;
    let header = Header::parse(header_text.as_bytes())?;
    let first = (pieces.read_piece().await?).ok_or_else(|| invalid_data("the witness's log has no WAL yet"))?;
    // This proves the header too.
    let secret = find_secret(&options.secret_files, &header_text, &first)?;
    let begin = header.segment_start(first.start);
    let mut writer = SegmentWriter::create(&options.into, &header, begin)?;
    let mut next = Ok(Some(first));
    let problem = loop {
        let opened = next.and_then(|piece| piece.map(|piece| open_piece(&secret, &piece, writer.end)).transpose());
        match opened {
            Ok(Some(wal)) => writer.append(&wal).map_err(with_subject(options.into.display()))?,
            Ok(None) => break None,
            Err(error) if writer.end == begin => return Err(error),
            Err(error) => break Some(error.to_string()),
        }
        next = pieces.read_piece().await;
    };
    writer.finish_segment()?;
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

    fn append(&mut self, wal: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            place => place.insert(create_file(&self.dir.join(self.header.segment_name(self.end)))?),
        };
        file.write_all(wal)?;
        self.end += wal.len() as u64;
        if self.end % self.header.segment_bytes == 0 {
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
        io::copy(&mut io::Read::take(io::repeat(0), missing), &mut file)?;
        sync_file(&file)
    }
}
