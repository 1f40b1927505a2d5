//! Collects the current statistics of one shard, or of all shards.

use std::collections::BTreeMap;
use std::rc::Rc;

use crate::activity::ClientState;
use crate::commands::Shards;
use crate::shard_state::ShardState;
use crate::stats::{BOUNDS_S, PoolStats, STALLED_S, StandbyStats, Stats, TopologyStats};

impl Shards<ShardState> {
    pub async fn stats(&self) -> Stats {
        Stats::sum(self.collect(shard_stats).await)
    }
}

/// The current statistics of one shard.
pub fn shard_stats(shard: &Rc<ShardState>) -> Stats {
    let now_s = shard.now_s();
    let mut pools: BTreeMap<_, PoolStats> = BTreeMap::new();
    for (key, pool) in &*shard.pools.borrow() {
        let machine = pool.machine.borrow();
        let census = machine.count_servers();
        let sums = pool.counts.snapshot();
        let (recent_s, recent) = pool.periods.recent_counts(now_s, sums.totals());
        let stats = PoolStats {
            database: key.database.clone(),
            user: key.user.clone(),
            mode: pool.mode.get(),
            servers_active: census.active,
            servers_idle: census.idle,
            servers_cancelled: census.shielded,
            servers_login: census.connecting,
            oldest_wait_s: machine.oldest_wait_s().map_or(0.0, |since_s| now_s - since_s),
            paused: machine.is_paused(),
            failure: pool.failure.borrow().clone(),
            errors: pool.counts.errors.borrow().clone(),
            replay: pool.replay.fates.borrow().clone(),
            sums,
            recent_s,
            recent,
            listener: pool.subscribers.stats(),
            ..PoolStats::default()
        };
        pools.insert(key.clone(), stats);
    }
    let is_held = shard.topology.borrow().serving_primary().is_none();
    let mut holds = shard.holds.borrow().clone();
    for entry in shard.clients.borrow().values() {
        let Some(pool) = pools.get_mut(&entry.pool.key) else {
            continue;
        };
        let unanswered_s = entry.at.activity.unanswered_s(now_s);
        pool.clients_stalled += usize::from(unanswered_s >= STALLED_S);
        pool.oldest_statement_s = pool.oldest_statement_s.max(unanswered_s);
        match entry.at.activity.state() {
            ClientState::Waiting => {
                pool.clients_waiting += 1;
                let since_s = now_s - entry.at.activity.state_age_s(now_s);
                let since_s = entry
                    .pool
                    .machine
                    .borrow()
                    .wait_counts_from_s(entry.at.is_worker.get(), since_s);
                pool.longest_wait_s = pool.longest_wait_s.max(now_s - since_s);
                if is_held {
                    holds.now += 1;
                    holds.longest_s = holds.longest_s.max(entry.at.activity.state_age_s(now_s));
                }
            }
            ClientState::Running | ClientState::InTransaction => pool.clients_active += 1,
            ClientState::Idle => pool.clients_idle += 1,
        }
    }
    Stats {
        version: env!("CARGO_PKG_VERSION"),
        shards: 1,
        uptime_s: now_s,
        clients: shard.clients.borrow().len(),
        memory_bytes: shard.memory_used(),
        draining: shard.draining.get(),
        bounds_s: BOUNDS_S.to_vec(),
        topology: topology_stats(shard),
        logins: shard.logins.borrow().clone(),
        holds,
        server_library: (shard.shards.library).with(|health| health.stats(shard.config().server_library)),
        pools: pools.into_values().collect(),
    }
}

fn topology_stats(shard: &ShardState) -> TopologyStats {
    let known = shard.topology.borrow();
    TopologyStats {
        term: known.term,
        revision: known.revision,
        primary: known.primary.map(|node| shard.node_name(node)),
        fenced: known.fenced,
        parting: known.parting,
        standbys: known
            .standbys
            .iter()
            .map(|standby| StandbyStats {
                node: shard.node_name(standby.node),
                lag_s: standby.lag_s,
                replayed: format!("{:X}/{:X}", standby.replayed.0 >> 32, standby.replayed.0 & 0xffff_ffff),
            })
            .collect(),
    }
}
