//! What a server remembers of its current unit, so that another server can take its place.

use std::rc::Rc;

use bytes::BytesMut;
use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::replay::commit::{scan_answer, CommitKind, HeldAnswer, MOST_HELD, SERVER_BUFFER};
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
    /// The answers of this exchange are not held: a Flush has asked for them early.
    is_streaming: bool,
    /// The last message has ended a request, so a Flush changes nothing.
    pub is_synced: bool,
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
            is_synced: false,
        })
    }

    pub fn on_sent(&mut self, bytes: &[u8], settings: &Rc<SettingValues>) {
        if self.recording.is_empty() && !Rc::ptr_eq(&self.settings, settings) {
            self.settings = Rc::clone(settings);
        }
        if bytes == b"H\0\0\0\x04" {
            self.is_streaming |= !self.is_synced;
        } else {
            (self.commit, self.is_synced) = (None, false);
        }
        self.recording.on_sent(bytes);
    }

    /// How many bytes at the end of `unread` must stay there. See `scan_answer` for the arguments.
    pub fn hold_answer(&mut self, unread: &mut BytesMut, from: usize, requests: usize) -> usize {
        if self.is_streaming || from >= unread.len() {
            return 0;
        }
        match scan_answer(unread, from, requests, self.commit.map_or(SERVER_BUFFER, |_| MOST_HELD)) {
            HeldAnswer::From(at) => unread.len() - at,
            HeldAnswer::Void(range) => {
                let error = unread.split_off(range.end);
                self.held = unread.split_off(range.start);
                unread.extend_from_slice(&error);
                0
            }
        }
    }

    /// Ends the exchange in flight, because no reply is outstanding.
    pub fn end_exchange(&mut self) {
        self.recording.end_exchange();
        (self.commit, self.is_streaming) = (None, false);
    }
}
