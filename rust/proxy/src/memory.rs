//! Accounts for the memory that a shard uses for its clients, and enforces its cap.
//!
//! Above the cap, new clients are refused. A client with unsent data is not read from until they
//! are sent. A client whose long message does not fit is disconnected. All others continue, and as
//! buffers drain, the shard falls below the cap again.

use std::cell::Cell;

/// A client that buffers less than this is not slowed down above the cap.
pub const FREE: usize = 16 << 10;
/// The cost of an idle client: its state and its empty buffers.
const PER_CLIENT: usize = 4 << 10;

/// A shard's buffered bytes, and its cap.
#[derive(Default)]
pub struct MemoryBudget {
    buffered: Cell<usize>,
    /// In bytes. Zero means no cap.
    cap: Cell<usize>,
}

impl MemoryBudget {
    /// Sets this shard's share of `memory_mb`, which applies to the whole process.
    pub fn set_cap(&self, memory_mb: usize, shards: usize) {
        self.cap.set((memory_mb << 20) / shards.max(1));
    }

    /// The bytes in use. `to_run_again` is the size of the messages kept for reruns, and of the
    /// prepared statements.
    pub fn used_bytes(&self, clients: usize, to_run_again: usize) -> usize {
        self.buffered.get() + to_run_again + clients * PER_CLIENT
    }

    pub fn exceeds_cap(&self, used: usize) -> bool {
        let cap = self.cap.get();
        cap > 0 && used >= cap
    }

    /// Records that a client now buffers `now` bytes instead of `before`.
    pub fn record_usage(&self, before: usize, now: usize) {
        let buffered = self.buffered.get() + now;
        self.buffered.set(buffered.saturating_sub(before));
    }
}
