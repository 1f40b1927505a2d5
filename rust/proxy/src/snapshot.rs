//! Collects the current statistics of one shard, or of all shards.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::activity::Doing;
use crate::commands::Shards;
use crate::hub::Hub;
use crate::stats::{PoolStats, StandbyStats, Stats, TopologyStats, BOUNDS_S, STALLED_S};

impl Shards<Hub> {
    pub async fn stats(&self) -> Stats {
        Stats::sum(self.ask(of).await)
    }
}

/// The current statistics of one shard.
pub fn of(hub: &Rc<Hub>) -> Stats {
    let now_s = hub.now_s();
    let mut pools: BTreeMap<_, PoolStats> = BTreeMap::new();
    for (key, pool) in &*hub.pools.borrow() {
        let machine = pool.machine.borrow();
        let census = machine.census();
        let sums = pool.counts.sums();
        let (recent_s, recent) = pool.periods.recent(now_s, sums.totals());
        let stats = PoolStats {
            database: key.database.clone(),
            user: key.user.clone(),
            mode: pool.mode.get(),
            servers_active: census.active,
            servers_idle: census.idle,
            servers_cancelled: census.shielded,
            servers_login: census.connecting,
            oldest_wait_s: machine
                .oldest_wait_s()
                .map_or(0.0, |since_s| now_s - since_s),
            paused: machine.is_paused(),
            failure: pool.failure.borrow().clone(),
            errors: pool.counts.errors.borrow().clone(),
            replay: pool.replay.fates.borrow().clone(),
            sums,
            recent_s,
            recent,
            listener: pool.audience.stats(),
            ..PoolStats::default()
        };
        pools.insert(key.clone(), stats);
    }
    let is_held = hub.topology.borrow().serving().is_none();
    let mut holds = hub.holds.borrow().clone();
    for entry in hub.clients.borrow().values() {
        let Some(pool) = pools.get_mut(&entry.pool.key) else {
            continue;
        };
        let unanswered_s = entry.at.pace.unanswered_s(now_s);
        pool.clients_stalled += usize::from(unanswered_s >= STALLED_S);
        pool.oldest_statement_s = pool.oldest_statement_s.max(unanswered_s);
        match entry.at.pace.doing() {
            Doing::Waiting => {
                pool.clients_waiting += 1;
                pool.longest_wait_s = pool.longest_wait_s.max(entry.at.pace.for_s(now_s));
                if is_held {
                    holds.now += 1;
                    holds.longest_s = holds.longest_s.max(entry.at.pace.for_s(now_s));
                }
            }
            Doing::Running | Doing::InTransaction => pool.clients_active += 1,
            Doing::Idle => pool.clients_idle += 1,
        }
    }
    Stats {
        version: env!("CARGO_PKG_VERSION"),
        shards: 1,
        uptime_s: now_s,
        clients: hub.clients.borrow().len(),
        memory_bytes: hub.memory_used(),
        draining: hub.draining.get(),
        bounds_s: BOUNDS_S.to_vec(),
        topology: topology_of(hub),
        logins: hub.logins.borrow().clone(),
        holds,
        pools: pools.into_values().collect(),
    }
}

fn topology_of(hub: &Hub) -> TopologyStats {
    let known = hub.topology.borrow();
    TopologyStats {
        term: known.term,
        revision: known.revision,
        primary: known.primary.map(|node| hub.name_of(node)),
        fenced: known.fenced,
        parting: known.parting,
        standbys: known
            .standbys
            .iter()
            .map(|standby| StandbyStats {
                node: hub.name_of(standby.node),
                lag_s: standby.lag_s,
                replayed: format!(
                    "{:X}/{:X}",
                    standby.replayed.0 >> 32,
                    standby.replayed.0 & 0xffff_ffff
                ),
            })
            .collect(),
    }
}
