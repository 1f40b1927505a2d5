//! A new client gets a server that knows what has changed since it logged in (see `ground`).

use std::rc::Rc;

use super::Relay;
use crate::session_baseline::{question, read, Ground, ASKED_FOR_S};

impl Relay {
    /// What the server is to be asked, if that is due.
    pub(super) fn asks_for_ground(&self) -> Option<&'static [u8]> {
        if self.last_server.is_some() {
            return None;
        }
        let server = &self.phase.held()?.server;
        let now_s = self.hub.now_s();
        if server.ground.is_none() || now_s < self.pool.ground_at_s.get() + ASKED_FOR_S {
            return None;
        }
        self.pool.ground_at_s.set(now_s);
        question(&server.reported)
    }

    /// A row that no client gets.
    pub(super) fn on_own_row(&mut self, row: &[u8]) {
        if let Some(held) = self.phase.held_mut().filter(|held| held.is_settling()) {
            held.ground = held.ground.take().or(read(row).map(Box::new));
        }
    }

    /// Whether the server is given back for it began with settings that are no more.  Whoever is new
    /// has the next one, and so have the others when they come back.
    pub(super) fn stands_on_old_ground(&mut self) -> bool {
        let Some(held) = self.phase.held_mut() else {
            return false;
        };
        let (Some(now), Some(before)) = (held.ground.take(), &mut held.server.ground) else {
            return false;
        };
        let Ground { settings, tables } = *now;
        let is_old = settings != before.settings;
        if tables != before.tables {
            before.tables.clone_from(&tables);
            if self.pool.tables.replace(tables.clone()) != tables {
                self.pool.stale_plans.set(self.pool.stale_plans.get() + 1);
            }
        }
        if is_old {
            let pool = Rc::clone(&self.pool);
            let acts = pool.machine.borrow_mut().reconnect(self.hub.now_s());
            pool.carry_out(&self.hub, acts);
        }
        is_old
    }
}
