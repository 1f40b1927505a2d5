//! Decides whether the primary has room for a task.
//!
//! A worker must write to finish a task.  At the server's own limit it can't, and the backlog would never drain.  So
//! the relay refuses new tasks earlier, and each step of their life has more room than the one before.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::watch::{Memory, Watch};

/// A byte that is sent may take this many in the server.  Other machines send some too.
const OVERHEAD: u64 = 4;
/// The share of the limit by which one large task may exceed its room.
const OVERSHOOT: f64 = 0.01;
/// How long a new task waits for the evictor and the workers to make room.
const MAKES_ROOM_WITHIN: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
pub enum Step {
    Push,
    /// It may be a new task, or a worker's bookkeeping.
    Add,
    Take,
}

/// The share of the limit up to which a client may take that step.
fn find_room(watch: &Watch, step: Step, is_worker: bool) -> f64 {
    let reserve_share = match (step, is_worker) {
        (Step::Push, false) => 0.0,
        // A worker that runs outside its unit takes a task only while it may record it.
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

/// Whether the primary's last answer leaves no doubt, for any client.
pub fn has_ample_room(watch: &Watch, size_bytes: usize) -> bool {
    let memory = watch.memory.get();
    let more_bytes = OVERHEAD * (memory.sent + size_bytes as u64);
    is_below(memory, more_bytes, watch.servers.settings.refuses_above)
}

pub fn may_take(watch: &Watch, is_worker: bool) -> bool {
    is_below(watch.memory.get(), 0, find_room(watch, Step::Take, is_worker))
}

/// Asks the primary.  Once it has been full for a while, the answer comes at once.
pub async fn wait_for_room(watch: &Watch, step: Step, is_worker: bool, size_bytes: usize) -> bool {
    let share = find_room(watch, step, is_worker);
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
