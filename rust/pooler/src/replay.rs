//! Lets a transaction outlive its server: finds out whether it has committed, or runs it again.
//!
//! All of this happens below the session, on the bytes between the proxy and a server. The session
//! does not notice that another server gives the rest of the answer.
//!
//! - [`recording`]: records what a unit has sent and seen
//! - [`receipt`]: reads the reports of the server's library, and asks it about a commit
//! - [`commit`]: holds an answer until its commit is over, and completes it after a loss
//! - [`effects`]: reads what the library says that a unit has done besides reading
//! - [`script`]: reads a recording, and decides whether it may run again
//! - [`steps`]: pairs each request with its answers
//! - [`obstacles`]: refuses a block that has done more than read
//! - [`reason`]: why a transaction is not covered
//!
//! Rules
//! - A unit runs again only if it provably has not committed, and never can.
//! - The client has seen nothing of it but plain reads under READ COMMITTED.
//! - It goes on only if each of those answers is the same, byte for byte.
//! - Its commit is sent only after that comparison.
//! - What acts outside the database never runs again. The old server has reported that for the
//!   answered statements, and the new one refuses it for the others.
//!
//! contributing/replay.md has the proof.

pub mod commit;
pub mod effects;
pub mod obstacles;
pub mod reason;
pub mod receipt;
pub mod recording;
pub mod script;
pub mod steps;

use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{HEADER, Peer, split_messages};

/// The setting by which a session or a transaction opts out of replays.
pub const SETTING: &str = "flightmode.replay";

/// Whether this value of [`SETTING`] forbids a replay. A value that is misspelled does.
pub fn forbids_replay(value: &[u8]) -> bool {
    !value.is_empty() && !value.eq_ignore_ascii_case(b"full") && !value.eq_ignore_ascii_case(b"on")
}

/// The setting that gives a transaction its isolation level, unless it names one.
pub const ISOLATION: &str = "default_transaction_isolation";

/// Whether this value of [`ISOLATION`] keeps one snapshot for a whole transaction.
pub fn keeps_snapshot(level: &[u8]) -> bool {
    !level.to_ascii_lowercase().starts_with(b"read ")
}

/// Iterates over the messages that were sent to a server.
pub fn split_requests(sent: &[u8]) -> impl Iterator<Item = FromClient<'_>> {
    split_messages(Peer::Client, sent).filter_map(|raw| FromClient::read(raw[0], &raw[HEADER..]).ok())
}
