//! Decides whether the primary has room for a new task.
//!
//! A worker must write to finish a task.  At the server's own limit it can't, and the backlog would never drain.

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

/// Whether the primary's last answer leaves no doubt.
pub fn has_ample_room(watch: &Watch, size_bytes: usize) -> bool {
    let memory = watch.memory.get();
    let more_bytes = OVERHEAD * (memory.sent + size_bytes as u64);
    let has_room = is_below(memory, more_bytes, watch.servers.settings.refuses_above);
    if has_room {
        watch.full_since.set(None);
    }
    has_room
}

/// One connection's attempts to add a task.
#[derive(Default)]
pub struct Pusher {}

impl Pusher {
    pub async fn wait_for_room(&mut self, watch: &Watch, _client: &tokio::net::TcpStream, size_bytes: usize) -> bool {
        let share = watch.servers.settings.refuses_above;
        loop {
            watch.refresh_memory().await;
            if is_below(watch.memory.get(), size_bytes as u64, share) {
                watch.full_since.set(None);
                return true;
            }
            let full_since = watch.full_since.get().unwrap_or_else(Instant::now);
            watch.full_since.set(Some(full_since));
            if full_since.elapsed() >= MAKES_ROOM_WITHIN {
                return false;
            }
            sleep(ASK_AGAIN).await;
        }
    }
}
