//! What a pool knows for replays and pins: its mode, its database's functions, and its counts.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::io;
use std::rc::Rc;

use flightmode_pooler::replay::reason::Reason;
use flightmode_pooler::routines::{Routines, QUESTION};

use crate::config::Replay;
use crate::server::Server;

/// A change of a function that does not pass through this proxy is noticed within this time.
const FRESH_S: f64 = 30.0;
const MOST_NAMES: usize = 4096;

/// What a client got after the loss of its server, and why it was not more.
pub type Outcome = (&'static str, Option<Reason>);

#[derive(Default)]
pub struct ReplayState {
    pub mode: Cell<Replay>,
    routines: RefCell<Rc<Routines>>,
    /// When `routines` were asked for, and the pool's `stale_plans` then.
    read_at: Cell<Option<(f64, u64)>>,
    /// The functions that clients had called before that.
    called: RefCell<HashSet<Rc<[u8]>>>,
    pub counts: RefCell<BTreeMap<Outcome, u64>>,
}

impl ReplayState {
    pub fn routines(&self) -> Rc<Routines> {
        Rc::clone(&self.routines.borrow())
    }

    /// Whether `routines` is recent, and has had the chance to see these functions.
    pub fn knows<'a>(
        &self,
        mut names: impl Iterator<Item = &'a Rc<[u8]>>,
        now: (f64, u64),
    ) -> bool {
        let is_fresh = |(at_s, changes)| now.0 < at_s + FRESH_S && changes == now.1;
        let called = self.called.borrow();
        self.read_at.get().is_some_and(is_fresh) && names.all(|name| called.contains(name))
    }

    /// Reads the catalog again, for a client that has called `names`. If the server refuses, the
    /// old knowledge stays until the next try.
    pub async fn refresh(
        &self,
        server: &mut Server,
        names: &[Rc<[u8]>],
        now: (f64, u64),
    ) -> io::Result<()> {
        if let Some(routines) = read(server).await? {
            *self.routines.borrow_mut() = Rc::new(routines);
        }
        self.read_at.set(Some(now));
        let mut called = self.called.borrow_mut();
        if called.len() > MOST_NAMES {
            called.clear();
        }
        called.extend(names.iter().cloned());
        Ok(())
    }

    pub fn count(&self, result: &'static str, reason: Option<Reason>) {
        *self
            .counts
            .borrow_mut()
            .entry((result, reason))
            .or_default() += 1;
    }
}

/// Reads what the functions and tables of a server's database can do.
pub async fn read(server: &mut Server) -> io::Result<Option<Routines>> {
    let answer = server.ask(QUESTION).await?;
    if let Some(error) = &answer.error {
        tracing::warn!("can't read the functions of the database: {error}");
        return Ok(None);
    }
    let rows = answer.rows().filter_map(|row| match row[..] {
        [Some(kind), Some(name), Some(text)] => Some([kind, name, text]),
        _ => None,
    });
    Ok(Some(Routines::new(rows)))
}
