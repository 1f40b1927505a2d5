//! Chooses the position from which a sender streams.

use std::io;
use std::ops::Range;

use crate::Lsn;
use crate::cipher::LogSecret;
use crate::header::Header;
use crate::message::Start;
use crate::piece::LastPiece;
use crate::replication::{Replication, StreamEvent};

/// Chooses whether the witness's log goes on, and returns the position to send from.
///
/// It goes on only if its last piece equals the server's WAL. A machine that was reset to a snapshot
/// writes other WAL at the same positions, in the same timeline. The log of an earlier term never
/// goes on, but it is compared too: the witness must keep it if it differs.
pub async fn choose_start(
    server: &mut Replication,
    header: &Header,
    secret: &[u8],
    last_piece: Option<LastPiece>,
    wanted: Range<Lsn>,
) -> io::Result<(Start, Lsn)> {
    let begin = (Start::Begin(wanted.start), wanted.start);
    let diverge = (Start::Diverge(wanted.start), wanted.start);
    let Some(LastPiece { header_text, piece }) = last_piece else {
        return Ok(begin);
    };
    let Ok(theirs) = LogSecret::derive(secret, header_text.as_bytes()).open(&piece) else {
        return Ok(begin);
    };
    if piece.end() > wanted.end {
        return Ok(diverge);
    }
    let goes_on = header_text == serde_json::to_string(header)? && piece.end() >= wanted.start;
    match read_wal(server, header.find_timeline(piece.start).0, piece.start, theirs.len()).await {
        Ok(ours) if ours != theirs => Ok(diverge),
        Ok(_) if goes_on => Ok((Start::Resume, piece.end())),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(begin),
    }
}

/// An error of the kind `NotFound` means that the server no longer has this WAL.
pub async fn read_wal(server: &mut Replication, timeline: u32, from: Lsn, length: usize) -> io::Result<Vec<u8>> {
    server.start_stream(timeline, from).await?;
    let mut wal = Vec::new();
    while wal.len() < length {
        match server.reader.take_event()? {
            Some(StreamEvent::Wal(_, more)) => wal.extend_from_slice(more),
            Some(_) => (),
            None => server.reader.read_more().await?,
        }
    }
    wal.truncate(length);
    Ok(wal)
}
