//! `check-tail`: finds out whether an older log has a whole record after a fork.
//!
//! A busy primary flushes and sends whole pages. So after a power cut the witness may have the start
//! of a record that was never finished. Only a node with the secret can tell that from lost commits.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::Lsn;
use crate::fetch::{ProvenLog, Source, ask_witness};
use crate::message::{Control, Message};

const PAGE_BYTES: u64 = 8192;
const PAGE_HEADER_BYTES: u64 = 24;
const SEGMENT_HEADER_BYTES: u64 = 40;
/// Where a page's header says how much is left of a record (`xlp_rem_len`).
const REST_AT: u64 = 16;

#[derive(Debug)]
pub struct TailOptions {
    pub source: Source,
    pub secret_files: Vec<PathBuf>,
    pub log: u64,
    pub fork: Lsn,
}

/// Tells the witness if no record ends after the fork, so that the log can go like any other.
pub async fn check_tail(options: &TailOptions) -> io::Result<Value> {
    let cut_end = match find_cut_end(options).await {
        // A log that is damaged, withheld, or has another secret may hold anything.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::ResourceBusy) => None,
        found => found?,
    };
    if let (Some(end), Source::Witness { host, port, tls_dir }) = (cut_end, &options.source) {
        let (log, fork) = (options.log, options.fork);
        let request = Control::CutTail { log, fork, end };
        match ask_witness(host, *port, tls_dir, request).await?.0 {
            Message::Control(Control::End) => (),
            other => return Err(other.into_error()),
        }
    }
    Ok(json!({ "may_have_record": cut_end.is_none() }))
}

/// Returns the log's end, if that lies inside its first record after the fork.
async fn find_cut_end(options: &TailOptions) -> io::Result<Option<Lsn>> {
    let mut log = ProvenLog::open(&options.source, &options.secret_files, Some(options.log), options.fork).await?;
    let (from, mut head) = (options.fork.max(log.at), Vec::new());
    while let Some(wal) = log.read_wal().await? {
        if (head.len() as u64) < PAGE_BYTES {
            let wanted = log.at.saturating_sub(from).min(wal.len() as u64) as usize;
            head.extend_from_slice(&wal[wal.len() - wanted..]);
        }
        if find_record_end(from, &head, log.header.segment_bytes).is_some_and(|end| end <= log.at) {
            return Ok(None);
        }
    }
    Ok(Some(log.at))
}

/// Where the record at `from` ends. `head` is the WAL from there on. `None`: it is too short to tell.
fn find_record_end(from: Lsn, head: &[u8], segment_bytes: u64) -> Option<Lsn> {
    let read_length = |offset: u64| Some(u32::from_le_bytes(*head.get(offset as usize..)?.first_chunk()?));
    let skip_header = |at: Lsn| match (at % segment_bytes, at % PAGE_BYTES) {
        (0, _) => at + SEGMENT_HEADER_BYTES,
        (_, 0) => at + PAGE_HEADER_BYTES,
        _ => at,
    };
    let mut at = skip_header(from);
    let rest = if at == from { 0 } else { read_length(REST_AT)? };
    let mut length = u64::from(if rest > 0 { rest } else { read_length(at - from)? });
    loop {
        let room = PAGE_BYTES - at % PAGE_BYTES;
        if length <= room {
            return Some(at + length);
        }
        (at, length) = (skip_header(at + room), length - room);
    }
}
