//! Records the bytes that one unit has sent to its server, and those that it has seen.
//!
//! An *exchange* runs from one moment without outstanding replies to the next. The answers are kept
//! whole: a copy is cheaper than a hash, and has no collisions.

use std::cell::Cell;
use std::rc::Rc;

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{HEADER, Peer, split_messages};

/// The bytes that one recording, and all recordings of a shard, may hold.
pub const MOST: usize = 1 << 20;
pub const MOST_IN_ALL: usize = 64 << 20;
/// A buffer up to this size serves the next unit too.
const REUSED: usize = 16 << 10;

/// The bytes that all recordings of a shard hold.
pub type SharedByteCount = Rc<Cell<usize>>;

/// The recording of one unit.
#[derive(Debug)]
pub struct Recording {
    sent: Vec<u8>,
    seen: Vec<u8>,
    /// The lengths of `sent` and `seen` at the end of each exchange.
    ends: Vec<(usize, usize)>,
    is_too_large: bool,
    used: SharedByteCount,
}

/// Some messages, and the replies to them that the session has seen.
#[derive(Clone, Copy, Debug)]
pub struct Exchange<'a> {
    pub sent: &'a [u8],
    pub seen: &'a [u8],
    /// Whether all replies have come.
    pub is_over: bool,
}

impl<'a> Exchange<'a> {
    /// The replies that a replay must repeat.
    pub fn answers(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        split_messages(Peer::Server, self.seen).filter(|message| is_answer(message))
    }
}

/// Whether a server's message answers a request. Notices, parameters and notifications don't, nor
/// does the error that ends the session.
pub fn is_answer(message: &[u8]) -> bool {
    match message[0] {
        b'N' | b'S' | b'A' => false,
        b'E' => !ErrorFields::read(&message[HEADER..]).is_ok_and(|report| report.is_fatal()),
        _ => true,
    }
}

impl Recording {
    pub fn new(used: SharedByteCount) -> Self {
        Self {
            sent: Vec::new(),
            seen: Vec::new(),
            ends: Vec::new(),
            is_too_large: false,
            used,
        }
    }

    /// Whether the unit has sent nothing yet.
    pub fn is_empty(&self) -> bool {
        self.sent.is_empty() && !self.is_too_large
    }

    pub fn on_sent(&mut self, bytes: &[u8]) {
        if self.reserve_bytes(bytes.len()) {
            self.sent.extend_from_slice(bytes);
        }
    }

    pub fn on_received(&mut self, bytes: &[u8]) {
        if self.is_empty() {
            return;
        }
        if self.reserve_bytes(bytes.len()) {
            self.seen.extend_from_slice(bytes);
        }
    }

    /// Ends the exchange in flight, because no reply is outstanding.
    pub fn end_exchange(&mut self) {
        if self.has_open_exchange() {
            self.ends.push((self.sent.len(), self.seen.len()));
        }
    }

    fn has_open_exchange(&self) -> bool {
        self.sent.len() > self.ends.last().map_or(0, |(sent, _)| *sent)
    }

    /// All exchanges, in order. `None` if the unit was too large to keep.
    pub fn exchanges(&self) -> Option<Vec<Exchange<'_>>> {
        if self.is_too_large {
            return None;
        }
        let last = self.has_open_exchange().then_some((self.sent.len(), self.seen.len()));
        let mut from = (0, 0);
        let all = self.ends.iter().copied().chain(last).enumerate();
        let cut = |(at, to): (usize, (usize, usize))| {
            let from = std::mem::replace(&mut from, to);
            Exchange {
                sent: &self.sent[from.0..to.0],
                seen: &self.seen[from.1..to.1],
                is_over: at < self.ends.len(),
            }
        };
        Some(all.map(cut).collect())
    }

    /// Makes the recording ready for the next unit.
    pub fn clear(&mut self) {
        self.release_bytes();
        self.ends.clear();
        self.ends.shrink_to(REUSED / 16);
        self.is_too_large = false;
    }

    /// Counts more bytes, or gives the recording up if they don't fit.
    fn reserve_bytes(&mut self, more: usize) -> bool {
        if self.is_too_large {
            return false;
        }
        let in_all = self.used.get() + more;
        if self.sent.len() + self.seen.len() + more > MOST || in_all > MOST_IN_ALL {
            self.release_bytes();
            self.is_too_large = true;
            return false;
        }
        self.used.set(in_all);
        true
    }

    fn release_bytes(&mut self) {
        let held = self.sent.len() + self.seen.len();
        self.used.set(self.used.get() - held);
        for buffer in [&mut self.sent, &mut self.seen] {
            buffer.clear();
            buffer.shrink_to(REUSED);
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.release_bytes();
    }
}
