//! Gives idle servers to clients.

use std::collections::BTreeSet;

use super::{ClientId, Pool, PoolAction, ServerId, ServerState, Waiter};
use crate::route::{Route, RouteOptions, choose_route};

impl Pool {
    /// Makes a free server idle, and offers it to the waiting clients.
    pub(super) fn make_idle(&mut self, server: ServerId, now_s: f64, acts: &mut Vec<PoolAction>) {
        let Some(found) = self.servers.get_mut(&server) else {
            return;
        };
        found.idle_since_s = now_s;
        if found.cancels > 0 {
            found.state = ServerState::Shielded;
            return;
        }
        if found.closing {
            self.drop_server(server, acts);
            self.open_needed_servers(now_s, acts);
            return;
        }
        found.state = ServerState::Idle;
        self.idle.entry(found.node).or_default().push(server);
        // The other idle servers suit no waiting client, so at most one grant is possible.
        self.serve_some_waiters(1, now_s, acts);
    }

    /// Grants idle servers to waiting clients.
    pub(super) fn serve_waiters(&mut self, now_s: f64, acts: &mut Vec<PoolAction>) {
        self.serve_some_waiters(usize::MAX, now_s, acts);
    }

    /// Grants at most `most` servers: to the workers' lane, to pages, and then to other workers.
    fn serve_some_waiters(&mut self, mut most: usize, now_s: f64, acts: &mut Vec<PoolAction>) {
        if self.may_workers_wait && self.workers.is_lane_free() {
            most -= self.serve_in_order(true, 1, now_s, acts);
        }
        most -= self.serve_in_order(false, most, now_s, acts);
        if self.may_workers_wait {
            self.serve_in_order(true, most.min(self.workers.room()), now_s, acts);
        }
    }

    /// Grants at most `most` servers to workers or to pages, and returns how many. Clients that stay
    /// are not moved in the queue: thousands may be held while a standby's server is idle and
    /// useless to them.
    fn serve_in_order(&mut self, to_workers: bool, most: usize, now_s: f64, acts: &mut Vec<PoolAction>) -> usize {
        let (mut at, mut grants) = (0, 0);
        while at < self.queue.len() && grants < most && self.idle.values().any(|idle| !idle.is_empty()) {
            let Waiter {
                client,
                routing,
                since_s,
                ..
            } = self.queue[at];
            if routing.is_worker == to_workers
                && let Some(act @ PoolAction::Grant { server, .. }) = self.grant_server(client, &routing, now_s)
            {
                self.servers
                    .entry(server)
                    .and_modify(|granted| granted.asked_s = since_s);
                self.queue.remove(at);
                acts.push(act);
                grants += 1;
            } else {
                at += 1;
            }
        }
        grants
    }

    /// Grants an idle server, if one fits. No waiting client could use it, so this overtakes
    /// nobody.
    pub fn grant_server(&mut self, client: ClientId, routing: &RouteOptions, now_s: f64) -> Option<PoolAction> {
        if self.paused || self.is_backing_off(client) {
            return None;
        }
        // A reader tries each standby in turn, until one has an idle server.
        let turns = self.topology.standbys.len().max(1);
        let idle_at = |chosen: Route| {
            let node = chosen.node()?;
            let server = *self.idle.get(&node)?.last()?;
            (!routing.is_worker || self.room_for_workers(node) > 0).then_some((chosen, node, server))
        };
        // Open servers on a standby remain usable, even if new logins fail there.
        let ways = [&BTreeSet::new(), &self.cut_off];
        let (chosen, node, server) = ways.into_iter().find_map(|cut_off| {
            (0..turns).find_map(|step| {
                let turn = self.turn.wrapping_add(step);
                idle_at(choose_route(&self.topology, routing, cut_off, turn))
            })
        })?;
        self.turn = self.turn.wrapping_add(1);
        self.idle.get_mut(&node)?.pop();
        let granted = self.servers.get_mut(&server)?;
        granted.state = ServerState::Busy(client);
        granted.asked_s = now_s;
        if routing.is_worker {
            self.workers.on_granted(server, node, now_s, self.limits.full_s);
        }
        let stale_s = match chosen {
            Route::ServeStale { lag_s, .. } => Some(lag_s),
            Route::Serve(_) | Route::Hold => None,
        };
        Some(PoolAction::Grant {
            client,
            server,
            stale_s,
        })
    }
}
