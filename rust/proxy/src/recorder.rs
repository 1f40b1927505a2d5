//! What a server remembers of its current unit, so that another server can take its place.

use std::rc::Rc;

use bytes::BytesMut;
use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::replay::commit::CommitKind;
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
}

impl Recorder {
    pub fn new(used: SharedByteCount, life: u64) -> Box<Self> {
        Box::new(Self {
            life,
            recording: Recording::new(used),
            settings: Rc::default(),
            commit: None,
            held: BytesMut::new(),
        })
    }

    pub fn on_sent(&mut self, bytes: &[u8], settings: &Rc<SettingValues>) {
        if self.recording.is_empty() && !Rc::ptr_eq(&self.settings, settings) {
            self.settings = Rc::clone(settings);
        }
        // Only a Flush may follow a commit.
        self.commit.take_if(|_| bytes != b"H\0\0\0\x04");
        self.recording.on_sent(bytes);
    }
}
