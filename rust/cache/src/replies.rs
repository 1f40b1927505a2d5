//! Passes the server's replies to one client, except those to the relay's own commands.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::resp::{Messages, is_error, list_strings, parse_word};
use crate::watch::Watch;

/// The server answers this with an error in any state of a connection.  In a transaction, EXEC then fails too.
pub const UNKNOWN_COMMAND: &str = "flightmode-relay-marker";
/// The buffer shrinks to this after a large reply.
const USUAL_BYTES: usize = 256 << 10;

/// What to do with the server's next reply.
pub enum Expected {
    Pass,
    /// Unless it is an error, hold it and all after it until the next `Confirmation`.
    Hold,
    /// It is the reply to WAIT for that many replicas.  Dropping the sender signals that it has come.
    Confirmation(usize, oneshot::Sender<()>),
    Drop,
    /// Send this error instead.
    Refusal(&'static str),
    /// Pass everything until the error for `UNKNOWN_COMMAND`, and drop that.  A subscriber gets an unknown number of
    /// messages, so this marks where replies match commands again.
    Marker,
    /// It is the reply to `take.lua`, with the deadline of the client's pop.  Before that, an empty reply is dropped.
    Take(Option<Instant>, oneshot::Sender<TakeOutcome>),
}

pub enum TakeOutcome {
    /// With the reply's first string, which is the list unless the element was moved.
    Taken(Vec<u8>),
    /// The client has got its timeout, or an error.
    Ended,
    /// The lists were empty, and the client still waits.
    Empty,
}

/// One entry for each command that the server has not answered.
pub type ExpectedReplies = RefCell<VecDeque<Expected>>;

pub async fn pass_all(
    mut server: impl AsyncRead + Unpin,
    mut client: impl AsyncWrite + Unpin,
    expected: &ExpectedReplies,
    watch: &Watch,
) -> io::Result<()> {
    let mut messages = Messages::default();
    let mut output = Output::default();
    while messages.read_from(&mut server).await? {
        while let Some(reply) = messages.next_reply()? {
            if output.add_reply(reply, &mut expected.borrow_mut()) == Replication::Unconfirmed {
                watch.wait_until_safe().await;
            }
        }
        if !output.is_held {
            client.write_all(&output.bytes).await?;
            output.bytes.clear();
            output.bytes.shrink_to(USUAL_BYTES);
        }
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

#[derive(PartialEq)]
enum Replication {
    /// WAIT has timed out, so the held replies may not be sent yet.
    Unconfirmed,
    Sufficient,
}

#[derive(Default)]
struct Output {
    bytes: Vec<u8>,
    is_held: bool,
}

impl Output {
    fn add_reply(&mut self, reply: &[u8], expected: &mut VecDeque<Expected>) -> Replication {
        // A RESP3 push message answers no command.
        let next = if reply[0] == b'>' { None } else { expected.pop_front() };
        match next.unwrap_or(Expected::Pass) {
            Expected::Pass => self.bytes.extend_from_slice(reply),
            Expected::Hold => {
                self.is_held |= !is_error(reply);
                self.bytes.extend_from_slice(reply);
            }
            Expected::Confirmation(replica_count, _answered) => {
                let confirmations = reply
                    .strip_prefix(b":")
                    .and_then(|count| parse_word(count.trim_ascii()));
                let is_confirmed = confirmations >= Some(replica_count);
                if std::mem::take(&mut self.is_held) && !is_confirmed {
                    return Replication::Unconfirmed;
                }
            }
            Expected::Drop => {}
            Expected::Refusal(error) => self.bytes.extend_from_slice(error.as_bytes()),
            // Without a login there is no subscription, so the marker is next.  Valkey 9 then doesn't name it.
            Expected::Marker if reply == b"+RESET\r\n" || reply.starts_with(b"-NOAUTH ") => {
                expected.push_front(Expected::Drop);
                self.bytes.extend_from_slice(reply);
            }
            Expected::Marker => {
                if !(is_error(reply) && String::from_utf8_lossy(reply).contains(UNKNOWN_COMMAND)) {
                    expected.push_front(Expected::Marker);
                    self.bytes.extend_from_slice(reply);
                }
            }
            // The send fails if the client has left.  Its copy then returns to the queue.
            Expected::Take(deadline, outcome) => drop(outcome.send(self.add_take_reply(reply, deadline))),
        }
        Replication::Sufficient
    }

    fn add_take_reply(&mut self, reply: &[u8], deadline: Option<Instant>) -> TakeOutcome {
        let is_empty = matches!(reply, b"$-1\r\n" | b"_\r\n");
        if is_empty && deadline.is_none_or(|deadline| Instant::now() < deadline) {
            return TakeOutcome::Empty;
        }
        // In RESP2, a timeout is a null array, which a script can't return.
        self.bytes
            .extend_from_slice(if reply == b"$-1\r\n" { b"*-1\r\n" } else { reply });
        match list_strings(reply).next() {
            Some(list) if !is_error(reply) => TakeOutcome::Taken(list.to_vec()),
            _ => TakeOutcome::Ended,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_held_unless_every_replica_has_confirmed_it() {
        for (reply, is_confirmed) in [
            (":0\r\n", false),
            (":1\r\n", false),
            ("-ERR\r\n", false),
            (":2\r\n", true),
        ] {
            let mut expected = VecDeque::from([Expected::Hold, Expected::Confirmation(2, oneshot::channel().0)]);
            let mut output = Output::default();
            output.add_reply(b":7\r\n", &mut expected);
            let replication = output.add_reply(reply.as_bytes(), &mut expected);
            assert_eq!(replication == Replication::Sufficient, is_confirmed, "{reply}");
        }
    }
}
