//! Keeps a new client off servers that logged in before a change of the default settings, and
//! notices changed tables (see `session_baseline`).

use super::Relay;
use crate::session_baseline::{build_query, parse_row, Baseline, ASKED_FOR_S};

impl Relay {
    /// The query for the server's baseline, if a check is due.
    pub(super) fn due_baseline_query(&self) -> Option<&'static [u8]> {
        if self.last_server.is_some() {
            return None;
        }
        let server = &self.phase.server()?.server;
        let now_s = self.shard.now_s();
        if server.baseline.is_none() || now_s < self.pool.baseline_at_s.get() + ASKED_FOR_S {
            return None;
        }
        self.pool.baseline_at_s.set(now_s);
        build_query(&server.reported, server.library.is_some())
    }

    /// Handles a row that answers one of the proxy's own queries.
    pub(super) fn on_own_query_row(&mut self, row: &[u8]) {
        if let Some(held) = self.phase.server_mut().filter(|held| held.is_in_setup()) {
            held.baseline = held.baseline.take().or(parse_row(row).map(Box::new));
        }
    }

    /// Compares the server's answer with its baseline. Returns whether the default settings have
    /// changed since its login. Then all servers of the pool are replaced, and the client needs
    /// another.
    pub(super) fn is_baseline_stale(&mut self) -> bool {
        let Some(held) = self.phase.server_mut() else {
            return false;
        };
        let (Some(now), Some(before)) = (held.baseline.take(), &mut held.server.baseline) else {
            return false;
        };
        let Baseline { settings, tables } = *now;
        let is_old = settings != before.settings;
        if tables != before.tables {
            before.tables.clone_from(&tables);
            if self.pool.tables.replace(tables.clone()) != tables {
                self.pool.stale_plans.set(self.pool.stale_plans.get() + 1);
            }
        }
        if is_old {
            self.pool.renew_servers(&self.shard);
        }
        is_old
    }
}
