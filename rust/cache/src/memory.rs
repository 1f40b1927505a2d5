//! Decides whether the primary has room for a new task.
//!
//! A worker must write to finish a task.  At the server's own limit it can't, and the backlog would never drain.  So
//! new tasks are refused earlier.  A worker's are refused later than others, because Celery drops a retry that fails.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::watch::{Memory, Watch};

/// Above this share of the limit, no task is handed out, because its worker could not record it.
const WORKS_UP_TO: f64 = 0.99;
/// A byte that is sent may take this many in the server.  Other machines send some too.
const OVERHEAD: u64 = 4;
/// How long a new task waits for the evictor and the workers to make room.
const MAKES_ROOM_WITHIN: Duration = Duration::from_secs(1);
const ASK_AGAIN: Duration = Duration::from_millis(50);

fn is_below(memory: Memory, more_bytes: u64, share: f64) -> bool {
    memory.limit == 0 || (memory.used + more_bytes) as f64 <= share * memory.limit as f64
}

pub fn has_room_for_work(watch: &Watch) -> bool {
    is_below(watch.memory.get(), 0, WORKS_UP_TO)
}

/// Whether the primary's last answer leaves no doubt, for any client.
pub fn has_ample_room(watch: &Watch, size_bytes: usize) -> bool {
    let memory = watch.memory.get();
    let more_bytes = OVERHEAD * (memory.sent + size_bytes as u64);
    is_below(memory, more_bytes, watch.servers.settings.refuses_above)
}

/// Asks the primary.  Once it has been full for a while, the answer comes at once.
pub async fn wait_for_room(watch: &Watch, size_bytes: usize, is_worker: bool) -> bool {
    let refuses_above = watch.servers.settings.refuses_above;
    let share = if is_worker {
        refuses_above.midpoint(WORKS_UP_TO)
    } else {
        refuses_above
    };
    let began = Instant::now();
    loop {
        watch.refresh_memory().await;
        let memory = watch.memory.get();
        // A task that fills the last gap is taken, unless it would use up the workers' reserve.
        if is_below(memory, 0, share) && is_below(memory, size_bytes as u64, share.midpoint(WORKS_UP_TO)) {
            return true;
        }
        if began.min(memory.full_since.unwrap_or(began)).elapsed() >= MAKES_ROOM_WITHIN {
            return false;
        }
        sleep(ASK_AGAIN).await;
    }
}
