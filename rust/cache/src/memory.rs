//! Decides whether the primary has room for a task.
//!
//! A worker must write to finish a task.  At the server's own limit it can't, and the backlog would never drain.  So
//! the relay refuses new tasks at `refuses_above`.  The memory above that is the *reserve*.  Each later step in a
//! task's life may use more of it, so that a task that was admitted can be finished.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::watch::{Memory, Watch};

/// Assumed growth of the server's memory for each byte that this relay sends.  It allows for other relays' writes.
const OVERHEAD: u64 = 4;
/// The share of the limit by which one large task may exceed its threshold.
const OVERSHOOT: f64 = 0.01;
/// How long a new task waits for the evictor and the workers to make room.
const MAKES_ROOM_WITHIN: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub enum Step {
    /// A new task, or a worker's retry.
    Push,
    /// It may be a new task, or a worker's bookkeeping.
    Add,
    /// A blocking pop.
    Take,
}

/// The share of the server's memory limit above which that step is refused.
fn find_threshold(watch: &Watch, step: Step, is_worker: bool) -> f64 {
    let reserve_share = match (step, is_worker) {
        (Step::Push, false) => 0.0,
        // This may be a worker that was started by hand.  It must stop taking tasks before it can't record them.
        (Step::Take, false) => 0.2,
        (Step::Add, false) => 0.3,
        // Celery drops a task whose retry is refused.
        (Step::Push, true) => 0.6,
        (Step::Take, true) => 0.85,
        (Step::Add, true) => return f64::INFINITY,
    };
    let refuses_above = watch.servers.settings.refuses_above;
    refuses_above + reserve_share * (1.0 - refuses_above)
}

fn is_below(memory: Memory, more_bytes: u64, share: f64) -> bool {
    memory.limit == 0 || (memory.used + more_bytes) as f64 <= share * memory.limit as f64
}

/// Whether the command surely fits below every threshold, so that the primary need not be asked again.
pub fn has_ample_room(watch: &Watch, size_bytes: usize) -> bool {
    let memory = watch.memory.get();
    let more_bytes = OVERHEAD * (memory.sent_since + size_bytes as u64);
    is_below(memory, more_bytes, watch.servers.settings.refuses_above)
}

pub fn may_take(watch: &Watch, is_worker: bool) -> bool {
    is_below(watch.memory.get(), 0, find_threshold(watch, Step::Take, is_worker))
}

/// Polls the primary, and returns whether there is room.  Gives up at once if it has already been full for a while.
pub async fn wait_for_room(watch: &Watch, step: Step, is_worker: bool, size_bytes: usize) -> bool {
    let share = find_threshold(watch, step, is_worker);
    let began = Instant::now();
    while share.is_finite() {
        watch.refresh_memory().await;
        let memory = watch.memory.get();
        if is_below(memory, 0, share) && is_below(memory, size_bytes as u64, share + OVERSHOOT) {
            break;
        }
        if began.min(memory.full_since.unwrap_or(began)).elapsed() >= MAKES_ROOM_WITHIN {
            return false;
        }
        sleep(ASK_AGAIN).await;
    }
    true
}
