//! The proxy's counters, and the statistics that it reports.
//!
//! Each shard counts for itself, without locks. A request collects the figures of all shards, and
//! adds them up.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use serde::Serialize;

pub use crate::client_holds::Pauses;
use crate::config::PoolMode;
pub use crate::error_counts::{ErrorCount, ErrorCounts};
use crate::library_health::LibraryStats;
pub use crate::replay_state::OutcomeCounts;
use crate::stats_periods::Totals;

/// The upper bounds of the histogram buckets, in seconds. One more bucket holds longer times.
pub const BOUNDS_S: [f64; 16] = [
    0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];
const KINDS: usize = BOUNDS_S.len() + 1;
/// A statement is stalled after this time without progress.
pub const STALLED_S: f64 = 15.0;

/// A histogram of durations. `counts[i]` has those up to `BOUNDS_S[i]` and above the previous
/// bound.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Histogram {
    pub counts: [u64; KINDS],
}

/// One pool's counters. They are `Cell`s, because only one thread uses them.
#[derive(Default)]
pub struct PoolCounters {
    transactions: Cell<u64>,
    /// The transactions in which the client got an error.
    failed: Cell<u64>,
    pub errors: RefCell<ErrorCounts>,
    queries: Cell<u64>,
    received: Cell<u64>,
    sent: Cell<u64>,
    wait_s: Cell<f64>,
    query_s: Cell<f64>,
    transaction_s: Cell<f64>,
    client_parses: Cell<u64>,
    server_parses: Cell<u64>,
    binds: Cell<u64>,
    waits: [Cell<u64>; KINDS],
    lasted: [Cell<u64>; KINDS],
}

fn add_count(cell: &Cell<u64>, more: u64) {
    cell.set(cell.get() + more);
}

fn add_seconds(cell: &Cell<f64>, more_s: f64) {
    cell.set(cell.get() + more_s);
}

/// Finds the bucket by a linear search, because most times fall into the first ones.
fn find_bucket(s: f64) -> usize {
    let is_within = |bound: &f64| s <= *bound;
    BOUNDS_S.iter().position(is_within).unwrap_or(KINDS - 1)
}

impl PoolCounters {
    pub fn on_query(&self, s: f64) {
        add_count(&self.queries, 1);
        add_seconds(&self.query_s, s);
    }

    pub fn on_transaction(&self, s: f64, failed: bool) {
        add_count(&self.transactions, 1);
        add_count(&self.failed, u64::from(failed));
        add_seconds(&self.transaction_s, s);
        add_count(&self.lasted[find_bucket(s)], 1);
    }

    pub fn on_waited(&self, s: f64) {
        add_seconds(&self.wait_s, s);
        add_count(&self.waits[find_bucket(s)], 1);
    }

    /// Counts a client's Parse of a named statement.
    pub fn on_client_parse(&self) {
        add_count(&self.client_parses, 1);
    }

    /// Counts a Parse that a server had to run.
    pub fn on_server_parse(&self) {
        add_count(&self.server_parses, 1);
    }

    /// Counts a Bind of a named statement.
    pub fn on_bind(&self) {
        add_count(&self.binds, 1);
    }

    pub fn on_received(&self, bytes: usize) {
        add_count(&self.received, bytes as u64);
    }

    pub fn on_sent(&self, bytes: usize) {
        add_count(&self.sent, bytes as u64);
    }

    pub fn snapshot(&self) -> CounterTotals {
        let told = |cells: &[Cell<u64>; KINDS]| Histogram {
            counts: std::array::from_fn(|at| cells[at].get()),
        };
        CounterTotals {
            transactions: self.transactions.get(),
            succeeded: self.transactions.get() - self.failed.get(),
            queries: self.queries.get(),
            received_bytes: self.received.get(),
            sent_bytes: self.sent.get(),
            wait_s: self.wait_s.get(),
            query_s: self.query_s.get(),
            transaction_s: self.transaction_s.get(),
            client_parses: self.client_parses.get(),
            server_parses: self.server_parses.get(),
            binds: self.binds.get(),
            waits: told(&self.waits),
            lasted: told(&self.lasted),
        }
    }
}

/// Sums since the start.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct CounterTotals {
    pub transactions: u64,
    /// The transactions in which the client got no error.
    pub succeeded: u64,
    /// Completed simple queries and Syncs.
    pub queries: u64,
    /// From clients.
    pub received_bytes: u64,
    /// To clients.
    pub sent_bytes: u64,
    pub wait_s: f64,
    pub query_s: f64,
    pub transaction_s: f64,
    /// Clients' Parses of named statements. The next two count the Parses on servers, and the
    /// Binds.
    pub client_parses: u64,
    pub server_parses: u64,
    pub binds: u64,
    /// How long clients waited for a server.
    pub waits: Histogram,
    /// How long transactions took.
    pub lasted: Histogram,
}

impl CounterTotals {
    /// The sums in the order of `stats_periods::KINDS`.
    pub fn totals(&self) -> Totals {
        let micros = |s: f64| (s * 1e6) as u64;
        [
            self.transactions,
            self.queries,
            self.received_bytes,
            self.sent_bytes,
            micros(self.transaction_s),
            micros(self.query_s),
            micros(self.wait_s),
            self.client_parses,
            self.server_parses,
            self.binds,
        ]
    }

    fn add(&mut self, other: &Self) {
        self.transactions += other.transactions;
        self.succeeded += other.succeeded;
        self.queries += other.queries;
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        self.wait_s += other.wait_s;
        self.query_s += other.query_s;
        self.transaction_s += other.transaction_s;
        self.client_parses += other.client_parses;
        self.server_parses += other.server_parses;
        self.binds += other.binds;
        let pairs = [(&mut self.waits, &other.waits), (&mut self.lasted, &other.lasted)];
        for (own, others) in pairs {
            for (count, more) in own.counts.iter_mut().zip(others.counts) {
                *count += more;
            }
        }
    }
}

/// The statistics of a pool's shared listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ListenerStats {
    /// Listening connections: one for each shard that has a listening client.
    pub listeners: usize,
    pub listened_channels: usize,
    pub listening_clients: usize,
    /// Received from servers, counted once however many clients listen.
    pub notifications: u64,
    /// Passed on to clients.
    pub notifications_sent: u64,
    /// How often a client may have missed notifications, because the connection was lost.
    pub listen_gaps: u64,
}

impl ListenerStats {
    /// Adds another shard's figures.
    pub fn add(&mut self, other: &Self) {
        self.listeners += other.listeners;
        // Shards may have the same channels, so a sum would count them twice.
        self.listened_channels = self.listened_channels.max(other.listened_channels);
        self.listening_clients += other.listening_clients;
        self.notifications += other.notifications;
        self.notifications_sent += other.notifications_sent;
        self.listen_gaps += other.listen_gaps;
    }
}

/// The statistics of one pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PoolStats {
    pub database: String,
    pub user: String,
    pub mode: PoolMode,
    /// Clients that run a statement, or are in a transaction.
    pub clients_active: usize,
    pub clients_idle: usize,
    pub clients_waiting: usize,
    pub servers_active: usize,
    pub servers_idle: usize,
    /// Free, but reserved until a cancel request in flight has arrived.
    pub servers_cancelled: usize,
    pub servers_login: usize,
    /// How long the first client in the queue has waited.
    pub oldest_wait_s: f64,
    /// Like `oldest_wait_s`, and also for a client whose server is still being prepared. A worker's
    /// wait counts only while workers are stuck.
    pub longest_wait_s: f64,
    /// Clients whose statement has made no progress for `STALLED_S`.
    pub clients_stalled: usize,
    /// The longest time that a running statement has made no progress.
    pub oldest_statement_s: f64,
    /// The errors that clients got after their login.
    pub errors: ErrorCounts,
    pub replay: OutcomeCounts,
    pub paused: bool,
    /// Why the last login to a server failed, if it did.
    pub failure: Option<String>,
    #[serde(flatten)]
    pub sums: CounterTotals,
    /// The length of the recent period in seconds, and its counts.
    #[serde(skip)]
    pub recent_s: f64,
    #[serde(skip)]
    pub recent: Totals,
    #[serde(flatten)]
    pub listener: ListenerStats,
}

impl PoolStats {
    /// All servers that are open or being opened, including listeners.
    pub fn server_count(&self) -> usize {
        self.listener.listeners + self.servers_active + self.servers_idle + self.servers_cancelled + self.servers_login
    }

    pub fn client_count(&self) -> usize {
        self.clients_active + self.clients_idle + self.clients_waiting
    }

    fn add(&mut self, other: &Self) {
        self.clients_active += other.clients_active;
        self.clients_idle += other.clients_idle;
        self.clients_waiting += other.clients_waiting;
        self.servers_active += other.servers_active;
        self.servers_idle += other.servers_idle;
        self.servers_cancelled += other.servers_cancelled;
        self.servers_login += other.servers_login;
        self.oldest_wait_s = self.oldest_wait_s.max(other.oldest_wait_s);
        self.longest_wait_s = self.longest_wait_s.max(other.longest_wait_s);
        self.clients_stalled += other.clients_stalled;
        self.oldest_statement_s = self.oldest_statement_s.max(other.oldest_statement_s);
        self.errors.add_shard(&other.errors);
        self.replay.add(&other.replay);
        self.paused |= other.paused;
        if other.failure.is_some() {
            self.failure.clone_from(&other.failure);
        }
        self.sums.add(&other.sums);
        self.recent_s = self.recent_s.max(other.recent_s);
        for (sum, more) in self.recent.iter_mut().zip(other.recent) {
            *sum += more;
        }
        self.listener.add(&other.listener);
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct StandbyStats {
    pub node: String,
    pub lag_s: f64,
    pub replayed: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TopologyStats {
    pub term: u64,
    pub revision: u64,
    pub primary: Option<String>,
    /// The primary must not be used: its permission has ended, or it was found in recovery.
    pub fenced: bool,
    /// A planned stop of the primary is near, so new transactions wait.
    pub parting: bool,
    pub standbys: Vec<StandbyStats>,
}

/// Logins of clients.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct LoginStats {
    pub accepted: u64,
    /// By SQLSTATE.
    pub refused: BTreeMap<String, u64>,
    /// Those of `refused` that asked to log in, unlike a port scanner or a health check.
    pub failed: ErrorCounts,
}

/// The waits that a missing primary has caused.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct HoldStats {
    /// Clients held now.
    pub now: usize,
    /// Waits that ended with a server.
    pub resumed: u64,
    /// Waits that ended with an error.
    pub expired: u64,
    pub longest_s: f64,
    pub pauses: Pauses,
}

/// The statistics of one shard, or of the whole proxy.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Stats {
    pub version: &'static str,
    pub shards: usize,
    pub uptime_s: f64,
    pub clients: usize,
    /// The memory used for clients: buffers, and statements kept for reruns.
    pub memory_bytes: usize,
    pub draining: bool,
    pub bounds_s: Vec<f64>,
    pub topology: TopologyStats,
    pub logins: LoginStats,
    pub holds: HoldStats,
    pub server_library: LibraryStats,
    pub pools: Vec<PoolStats>,
}

impl Stats {
    /// Adds up the statistics of the shards.
    pub fn sum(all: Vec<Self>) -> Self {
        let mut all = all.into_iter();
        let Some(mut sum) = all.next() else {
            return Self::default();
        };
        for one in all {
            sum.shards += one.shards;
            sum.uptime_s = sum.uptime_s.max(one.uptime_s);
            sum.clients += one.clients;
            sum.memory_bytes += one.memory_bytes;
            sum.draining |= one.draining;
            let known = |seen: &TopologyStats| (seen.term, seen.revision);
            if known(&one.topology) > known(&sum.topology) {
                sum.topology = one.topology;
            }
            sum.logins.accepted += one.logins.accepted;
            for (reason, count) in one.logins.refused {
                *sum.logins.refused.entry(reason).or_default() += count;
            }
            sum.logins.failed.add_shard(&one.logins.failed);
            sum.holds.now += one.holds.now;
            sum.holds.resumed += one.holds.resumed;
            sum.holds.expired += one.holds.expired;
            sum.holds.longest_s = sum.holds.longest_s.max(one.holds.longest_s);
            sum.holds.pauses.add_shard(one.holds.pauses);
            for pool in one.pools {
                sum.add_pool(pool);
            }
        }
        sum
    }

    fn add_pool(&mut self, pool: PoolStats) {
        let place = |own: &PoolStats| (&own.database, &own.user).cmp(&(&pool.database, &pool.user));
        match self.pools.binary_search_by(place) {
            Ok(at) => self.pools[at].add(&pool),
            Err(at) => self.pools.insert(at, pool),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shard(user: &str, transactions: u64, refused: u64) -> Stats {
        Stats {
            shards: 1,
            clients: 2,
            logins: LoginStats {
                accepted: 1,
                refused: [("28P01".to_owned(), refused)].into(),
                ..LoginStats::default()
            },
            pools: vec![PoolStats {
                database: "app".to_owned(),
                user: user.to_owned(),
                clients_idle: 2,
                clients_stalled: 1,
                oldest_statement_s: transactions as f64,
                oldest_wait_s: transactions as f64,
                sums: CounterTotals {
                    transactions,
                    succeeded: transactions - 1,
                    ..CounterTotals::default()
                },
                ..PoolStats::default()
            }],
            ..Stats::default()
        }
    }

    #[test]
    fn shards_are_summed_pool_by_pool() {
        let sum = Stats::sum(vec![shard("a", 3, 1), shard("b", 5, 0), shard("a", 4, 2)]);
        assert_eq!((sum.shards, sum.clients), (3, 6));
        assert_eq!(sum.logins.refused["28P01"], 3);
        let told: Vec<_> = sum
            .pools
            .iter()
            .map(|pool| (pool.user.as_str(), pool.sums.transactions, pool.clients_idle))
            .collect();
        assert_eq!(told, [("a", 7, 4), ("b", 5, 2)]);
        assert!((sum.pools[0].oldest_wait_s - 4.0).abs() < f64::EPSILON);
        let first = &sum.pools[0];
        assert_eq!((first.sums.succeeded, first.clients_stalled), (5, 2));
        assert!((first.oldest_statement_s - 4.0).abs() < f64::EPSILON);
    }

    #[test]
    fn a_time_is_counted_under_the_first_bound_that_it_does_not_pass() {
        let counts = PoolCounters::default();
        for s in [0.0, 0.000_5, 0.000_6, 61.0] {
            counts.on_waited(s);
        }
        let told = counts.snapshot().waits.counts;
        assert_eq!((told[0], told[1], told[KINDS - 1]), (2, 1, 1));
        assert_eq!(told.iter().sum::<u64>(), 4);
    }
}
