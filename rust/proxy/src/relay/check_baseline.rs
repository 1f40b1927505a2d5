//! Keeps a new client off servers that logged in before a change of the default settings, and
//! notices changed tables (see `session_baseline`).

use std::rc::Rc;

use super::Relay;
use crate::session_baseline::{question, read, Ground, ASKED_FOR_S};

impl Relay {
    /// The query for the server's baseline, if a check is due.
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

    /// Handles a row that answers one of the proxy's own queries.
    pub(super) fn on_own_row(&mut self, row: &[u8]) {
        if let Some(held) = self.phase.held_mut().filter(|held| held.is_settling()) {
            held.ground = held.ground.take().or(read(row).map(Box::new));
        }
    }

    /// Compares the server's answer with its baseline. Returns whether the default settings have
    /// changed since its login. Then all servers of the pool are replaced, and the client needs
    /// another.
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
