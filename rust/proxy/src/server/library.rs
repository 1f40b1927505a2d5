//! Asks for the proxy's library in a login, and reads its reports.

use flightmode_pooler::replay::commit::CommitKind;
use flightmode_pooler::replay::effects::{EFFECTS, Effects};
use flightmode_pooler::replay::receipt::{LibrarySession, PREFIX, SESSION, WAL, WalReport};

use super::{LoginIdentity, ServerConn};
use crate::config::ReplayMode;
use crate::net::buffers::acquire_buffer;
use crate::recorder::CommitInFlight;

/// The number is the version of the library's protocol.
const NAME: &[u8] = b"flightmode_1";
const SETTING: &[u8] = b"local_preload_libraries";
pub const FLUSH: &[u8] = b"H\0\0\0\x04";

/// The same login with the library, for a pool with this replay `mode`.
pub fn add_library(identity: &LoginIdentity, mode: ReplayMode) -> LoginIdentity {
    let others = identity
        .startup
        .iter()
        .filter(|(name, value)| name == SETTING && !value.is_empty());
    let all: Vec<_> = others.map(|(_, value)| &value[..]).chain([NAME]).collect();
    let receipts = if mode == ReplayMode::Off { "off" } else { "on" };
    let mut identity = identity.clone();
    identity.startup.push((SETTING.into(), all.join(&b',')));
    identity.startup.push((b"flightmode.receipts".into(), receipts.into()));
    if !mode.allows_replay() {
        identity
            .startup
            .push((b"flightmode.finds_outcome_only".into(), b"on".into()));
    }
    identity
}

impl ServerConn {
    /// Tells the library if the next message is another client's. That needs no reply and no packet.
    pub fn announce_client(&mut self) {
        if std::mem::take(&mut self.has_new_client) {
            acquire_buffer(&mut self.unsent);
            self.unsent.extend_from_slice(FLUSH);
            self.unsent.extend_from_slice(FLUSH);
        }
    }

    /// Whether a crash of the library could have ended this lost server. An error gives another reason.
    pub fn may_have_crashed(&self) -> bool {
        self.library.is_some() && self.unread.first() != Some(&b'E')
    }

    /// Notes how its request commits. Call it before the end of that request is sent.
    pub fn track_commit(&mut self, kind: Option<CommitKind>) {
        if let (Some(LibrarySession { wal: since, .. }), Some(recorder)) = (self.library, &mut self.recorder) {
            let kind = kind.filter(|_| since.flushed > 0);
            recorder.commit = kind.map(|kind| CommitInFlight { kind, since });
        }
    }

    /// Forgets what it has recorded of a unit that is over.
    pub fn end_unit(&mut self) {
        self.effects = Effects::default();
        if let Some(recorder) = self.recorder.as_mut().filter(|one| !one.recording.is_empty()) {
            recorder.recording.clear();
        }
    }

    /// Takes a `ParameterStatus` if it is a report of the library. Returns whether it is.
    pub fn take_report(&mut self, name: &[u8], value: &[u8]) -> bool {
        match (name, &mut self.library) {
            (SESSION, None) => self.library = LibrarySession::parse(value),
            (WAL, Some(library)) => library.wal = WalReport::parse(value).unwrap_or_default(),
            (EFFECTS, _) => self.effects.on_report(value),
            (b"flightmode.state", _) => self.state.on_report(value),
            _ => (),
        }
        name.starts_with(PREFIX)
    }
}
