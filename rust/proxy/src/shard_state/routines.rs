//! Keeps a pool's knowledge of its database's functions (see `pooler::routines`) up to date.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::routines::{Routines, QUESTION};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::{ServerPool, ShardState};
use crate::server::ServerConn;

/// A change of a function that does not pass through this proxy is noticed within this time.
const FRESH_S: f64 = 30.0;
const MOST_NAMES: usize = 4096;
/// How long a task waits for another one's reading, whose server may hang.
const QUEUE_WITHIN: Duration = Duration::from_secs(1);

/// When and where the catalog was read.
#[derive(Clone, Copy, Debug)]
pub struct CatalogRead {
    pub began_s: f64,
    /// `RoutineCache::changes` then.
    pub changes: u64,
    is_of_standby: bool,
}

#[derive(Default)]
pub struct RoutineCache {
    /// How often a client has created or changed a function.
    pub changes: Cell<u64>,
    routines: RefCell<Rc<Routines>>,
    reading: Cell<Option<CatalogRead>>,
    /// The functions that clients had called before a reading.
    called: RefCell<HashSet<Rc<[u8]>>>,
    /// Many clients lose their servers at once. One reading serves them all.
    queue: Mutex<()>,
}

impl RoutineCache {
    pub fn get(&self) -> Rc<Routines> {
        Rc::clone(&self.routines.borrow())
    }

    /// The last reading, unless a lagging standby gave it and `server` is a primary.
    pub fn last_read_for(&self, server: &ServerConn) -> Option<CatalogRead> {
        (self.reading.get()).filter(|one| server.is_standby || !one.is_of_standby)
    }

    /// Whether a reading has had the chance to see this function.
    pub fn covers_function(&self, name: &[u8]) -> bool {
        self.called.borrow().contains(name)
    }
}

impl ServerPool {
    /// Whether the pool's knowledge is recent enough to pin by it.
    pub fn has_fresh_routines(&self, server: &ServerConn, now_s: f64) -> bool {
        let is_fresh = |one: CatalogRead| now_s < one.began_s + FRESH_S && one.changes == self.routines.changes.get();
        self.routines.last_read_for(server).is_some_and(is_fresh)
    }

    /// Returns what the catalog has said after `since_s`, by when `called` had been called. `None`
    /// if the server refuses to tell.
    pub async fn read_routines(
        &self,
        shard: &ShardState,
        server: &mut ServerConn,
        since_s: f64,
        called: &[Rc<[u8]>],
    ) -> io::Result<Option<Rc<Routines>>> {
        let known = &self.routines;
        let _turn = timeout(QUEUE_WITHIN, known.queue.lock()).await;
        if (known.last_read_for(server)).is_none_or(|one| one.began_s <= since_s) {
            let reading = CatalogRead {
                began_s: shard.now_s(),
                changes: known.changes.get(),
                is_of_standby: server.is_standby,
            };
            let answer = server.query_as_login_user(QUESTION).await?;
            if let Some(error) = &answer.error {
                tracing::warn!("can't read the functions of the database: {error}");
                return Ok(None);
            }
            let rows = answer.rows().filter_map(|row| match row[..] {
                [Some(kind), Some(name), Some(text)] => Some([kind, name, text]),
                _ => None,
            });
            *known.routines.borrow_mut() = Rc::new(Routines::new(rows));
            known.reading.set(Some(reading));
        }
        let mut seen = known.called.borrow_mut();
        if seen.len() > MOST_NAMES {
            seen.clear();
        }
        seen.extend(called.iter().cloned());
        Ok(Some(known.get()))
    }
}
