//! What a server remembers of its current unit, so that another server can take its place.

use std::rc::Rc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use flightmode_pooler::guc::Values;
use flightmode_pooler::prepared::Prepared;
use flightmode_pooler::replay::commit::{Commit, Kind, Token};
use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::replay::tape::{Tape, Used};

/// What a server has said about itself (see `origin`).
#[derive(Clone, Copy, Debug)]
pub struct Backend {
    /// Its pid, and when it started.
    pub process: Option<(u32, i64)>,
    pub database: u32,
    pub origin: Result<u32, Reason>,
    /// None of its later transactions gets a lower ID. It changes only between two units.
    pub floor: u64,
    pub checked_s: f64,
}

pub struct Recorder {
    pub backend: Backend,
    pub tape: Tape,
    pub commit: Commit,
    /// The client's settings when the unit began.
    pub settings: Rc<Values>,
    /// The bytes in the server's `unread` that `commit` has released.
    pub released: usize,
    /// Whether the unit has sent a commit with a token, and one without.
    pub is_marked: bool,
    pub is_unmarked: bool,
}

impl Recorder {
    pub fn new(used: Used) -> Box<Self> {
        Box::new(Self {
            backend: Backend {
                process: None,
                database: 0,
                origin: Err(Reason::NoOrigin),
                floor: 0,
                checked_s: f64::MIN,
            },
            tape: Tape::new(used),
            commit: Commit::default(),
            settings: Rc::default(),
            released: 0,
            is_marked: false,
            is_unmarked: false,
        })
    }

    pub fn on_sent(&mut self, bytes: &[u8], settings: &Rc<Values>) {
        if self.tape.is_blank() {
            self.settings = Rc::clone(settings);
            (self.is_marked, self.is_unmarked) = (false, false);
        }
        self.tape.on_sent(bytes);
    }

    pub fn on_seen(&mut self, bytes: &[u8]) {
        self.released = self.released.saturating_sub(bytes.len());
        self.tape.on_seen(bytes);
    }

    /// Puts a token before the request in `unsent`. Returns false if the server has no origin.
    pub fn mark(&mut self, kind: Kind, unsent: &mut BytesMut, prepared: &mut Prepared) -> bool {
        if self.backend.origin.is_err() {
            self.is_unmarked = true;
            return false;
        }
        let token = Token {
            micros: next_token(),
            database: self.backend.database,
            // If its Parse fails, the server is given up.
            is_prepared: std::mem::replace(&mut prepared.has_token, true),
        };
        let mut bytes = Vec::with_capacity(unsent.len() + 128);
        self.commit.send(kind, token, unsent, &mut bytes);
        unsent.clear();
        unsent.extend_from_slice(&bytes);
        (self.released, self.is_marked) = (0, true);
        true
    }

    /// Whether `origin::check` is due. A commit with a token checks for consumers by itself.
    pub fn is_due(&self, now_s: f64) -> bool {
        let every_s = if self.backend.origin.is_ok() {
            1.0
        } else {
            10.0
        };
        self.is_unmarked && now_s >= self.backend.checked_s + every_s
    }
}

/// The time in microseconds since the year 2000. It never repeats, even if the clock steps back.
fn next_token() -> i64 {
    static LAST: AtomicI64 = AtomicI64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = since.unwrap_or_default().as_micros() as i64 - 946_684_800_000_000;
    LAST.fetch_max(now - 1, Ordering::Relaxed);
    LAST.fetch_add(1, Ordering::Relaxed) + 1
}
