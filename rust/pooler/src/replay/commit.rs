//! Holds the answer of a request back until its commit is over, and completes it if the server is lost.
//!
//! The server's library sends a write's rows before the commit begins. The proxy then has them if
//! the commit is found. The client has not seen them, so the write can run again if it is absent.
//! Nor can a driver take a row or a tag for a success.

use std::ops::Range;

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer, split_messages};
use flightmode_wire::server::{FromServer, TxStatus};

use super::receipt::Receipt;
use super::recording::is_answer;
use crate::pending_replies::RequestKind;

/// The most bytes that are held of a write that may run again.
pub const MOST_HELD: usize = 256 << 10;
/// The limit for any other answer. A plain server keeps as much in its own buffer.
pub const SERVER_BUFFER: usize = (8 << 10) - 1;

/// The kind of request that commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitKind {
    /// The COMMIT of a transaction block.
    Commit,
    /// Data statements outside a transaction block.
    Alone,
}

/// What to do with a server's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeldAnswer {
    /// The output from this offset on waits for more.
    From(usize),
    /// The error that ends the session follows these bytes. The client must not get them.
    Void(Range<usize>),
}

/// Decides about output that the session has not seen. Its first whole message begins at `from`. The
/// server owes so many `requests` their `ReadyForQuery`. Of more than `most` bytes, only a tag waits.
pub fn scan_answer(output: &[u8], mut from: usize, mut requests: usize, most: usize) -> HeldAnswer {
    let (mut at, mut last_tag) = (from, 0);
    for message in split_messages(Peer::Server, &output[from..]) {
        let report = || ErrorFields::read(&message[HEADER..]);
        match message[0] {
            b'1' | b'2' | b'3' | b'n' | b't' | b'T' | b'D' | b'C' | b's' | b'S' => (),
            // The server closes the connection next.
            b'N' if report().is_ok_and(|one| one.is_immediate_shutdown() || one.is_unconfirmed_commit()) => (),
            b'E' if report().is_ok_and(|one| one.is_fatal()) => return HeldAnswer::Void(from..at),
            // A COPY makes the server ignore a Sync.
            b'G' => requests = 0,
            _ => from = at + message.len(),
        }
        requests = requests.saturating_sub(usize::from(message[0] == b'Z'));
        last_tag = if message[0] == b'C' { message.len() } else { 0 };
        at += message.len();
    }
    // The session reports a wrong header, and gives the server up.
    let is_wrong = FrameRules::new(Peer::Server, ConnectionStage::Session)
        .peek_header(&output[at..])
        .is_err();
    HeldAnswer::From(match output.len() {
        all if requests == 0 || is_wrong => all,
        all if all - from <= most => from,
        all if all == at => all - last_tag,
        all => all,
    })
}

/// The replies to the `owed` messages of a lone request that has committed. `held` is what the
/// server had sent of them. `None` if a part is lost that the receipt does not have.
pub fn complete_answer(owed: &[RequestKind], held: &[u8], receipt: &Receipt) -> Option<Vec<u8>> {
    let mut held: Vec<_> = split_messages(Peer::Server, held)
        .filter(|one| is_answer(one))
        .collect();
    held.retain(|one| one[0] != b'Z');
    let count = |tags: &[u8]| held.iter().filter(|one| tags.contains(&one[0])).count();
    // A simple query gets its tag only after its commit.
    let (rest, is_whole) = match owed {
        _ if count(b"E") > 0 => return None,
        [RequestKind::Query] if count(b"C") > 0 => (&[RequestKind::Sync][..], true),
        [RequestKind::Query] => (owed, count(b"TD") == receipt.messages),
        [.., RequestKind::Query] => return None,
        _ => (owed.get(count(b"123nTCs")..)?, receipt.messages == 0),
    };
    let end = match rest {
        [RequestKind::Sync] => build_end_answer(rest, "")?,
        _ => build_end_answer(rest, receipt.tag.as_ref().filter(|_| is_whole)?)?,
    };
    Some([held.concat(), end].concat())
}

/// The replies to the `owed` messages of a statement that has this tag and no rows, and that ends
/// its transaction. `None` if they may belong to several statements.
pub fn build_end_answer(owed: &[RequestKind], tag: &str) -> Option<Vec<u8>> {
    use RequestKind::{Bind, Close, DescribePortal, DescribeStatement, Execute, Parse, Query, Sync};
    let mut order = [Parse, DescribeStatement, Bind, DescribePortal, Execute, Sync].iter();
    // A Close makes room for a statement. It may come anywhere.
    let is_one = owed.last() == Some(&Sync) && owed.iter().all(|step| *step == Close || order.any(|one| one == step));
    let (done, ready) = (
        FromServer::CommandComplete(tag.as_bytes()),
        FromServer::ReadyForQuery(TxStatus::Idle),
    );
    let mut out = Vec::new();
    for step in owed {
        let replies: &[FromServer] = match step {
            Query if owed.len() == 1 => &[done.clone(), ready.clone()],
            _ if !is_one => return None,
            Parse => &[FromServer::ParseComplete],
            DescribeStatement => &[FromServer::ParameterDescription(&[0, 0]), FromServer::NoData],
            Bind => &[FromServer::BindComplete],
            DescribePortal => &[FromServer::NoData],
            Close => &[FromServer::CloseComplete],
            Execute => std::slice::from_ref(&done),
            _ => std::slice::from_ref(&ready),
        };
        for reply in replies {
            reply.write(&mut out);
        }
    }
    (!out.is_empty()).then_some(out)
}
