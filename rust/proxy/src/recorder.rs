//! What a server remembers of its current unit, so that another server can take its place.

use std::rc::Rc;

use bytes::BytesMut;
use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::replay::commit::{scan_answer, CommitKind, HeldAnswer, MOST_HELD};
use flightmode_pooler::replay::receipt::WalReport;
use flightmode_pooler::replay::recording::{Recording, SharedByteCount};

/// The only request in flight. It commits at most once, so a new receipt is its own.
#[derive(Clone, Copy, Debug)]
pub struct CommitInFlight {
    pub kind: CommitKind,
    /// The last report before the request was sent.
    pub since: WalReport,
}

pub struct Recorder {
    /// A restore in place begins a new life of the cluster (see `pooler::topology`).
    pub life: u64,
    pub recording: Recording,
    /// The client's settings when the unit began.
    pub settings: Rc<SettingValues>,
    pub commit: Option<CommitInFlight>,
    /// What a lost server had sent of the commit's answer, and the session has not seen.
    pub held: BytesMut,
    /// The answers of this exchange are not held: they are long, or the client has asked for them early.
    is_streaming: bool,
}

impl Recorder {
    pub fn new(used: SharedByteCount, life: u64) -> Box<Self> {
        Box::new(Self {
            life,
            recording: Recording::new(used),
            settings: Rc::default(),
            commit: None,
            held: BytesMut::new(),
            is_streaming: false,
        })
    }

    pub fn on_sent(&mut self, bytes: &[u8], settings: &Rc<SettingValues>) {
        if self.recording.is_empty() && !Rc::ptr_eq(&self.settings, settings) {
            self.settings = Rc::clone(settings);
        }
        if bytes == b"H\0\0\0\x04" {
            self.is_streaming |= self.commit.is_none();
        } else {
            self.commit = None;
        }
        self.recording.on_sent(bytes);
    }

    /// Whether the server's output must stay in `unread`, because its commit is not over.
    pub fn holds_answer(&mut self, unread: &mut BytesMut) -> bool {
        if self.commit.is_none() || unread.ends_with(b"Z\0\0\0\x05I") {
            return false;
        }
        self.is_streaming |= unread.len() > MOST_HELD;
        let action = if self.is_streaming {
            HeldAnswer::Passes
        } else {
            scan_answer(unread)
        };
        if let HeldAnswer::EndsAt(at) = action {
            self.held = unread.split_to(at);
        }
        action == HeldAnswer::Waits
    }

    /// Ends the exchange in flight, because no reply is outstanding.
    pub fn end_exchange(&mut self) {
        self.recording.end_exchange();
        (self.commit, self.is_streaming) = (None, false);
    }
}
