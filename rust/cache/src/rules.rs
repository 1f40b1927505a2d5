//! Decides which server is the primary, and when a task that it has taken may be acknowledged.  Pure.
//!
//! A task is safe once the replicas have it.  A primary without a replica must go on too.  But a primary that is cut
//! off has no replica either, and is about to be replaced.  The Sentinels tell the two apart.  The primary is
//! *undisputed* if most of them have heard from it well after its replicas fell behind, and none is replacing it.  Only
//! then may it work *alone*, without waiting for replicas.  Losing a task then takes a second fault.
//!
//! Times are seconds of this machine's monotonic clock.

use std::collections::VecDeque;

/// The Sentinels must have heard from the primary this long after the replicas fell behind.  A healthy replica confirms
/// its position every second, so it never seems this far behind.
const HEARD_AFTER_S: f64 = 1.5;
/// How long the primary must stay undisputed before it works alone.
/// A Sentinel may begin a failover on votes that it collected just before the others heard from the primary again.
const UNDISPUTED_S: f64 = 0.5;

/// One Sentinel's answer.
#[derive(Clone, Debug)]
pub struct SentinelReport {
    pub primary: String,
    /// Each failover raises it.
    pub epoch: u64,
    pub is_failing_over: bool,
    /// The primary has answered this Sentinel at this time, or later.
    pub heard_s: f64,
}

/// The primary's answer.  Offsets are bytes of its replication stream.
#[derive(Clone, Copy, Debug)]
pub struct ReplicationReport {
    pub offset: u64,
    /// The offset that all replicas have confirmed.  None while one is missing.
    pub replica_offset: Option<u64>,
}

/// The last attempt to ask a Sentinel.
#[derive(Clone, Debug)]
struct Attempt {
    asked_s: f64,
    report: Option<SentinelReport>,
}

/// What one relay knows.
#[derive(Debug)]
pub struct CacheState {
    sentinels: Vec<Attempt>,
    primary: Option<String>,
    last_primary: Option<String>,
    /// When this relay regained contact with an unchanged primary.  It may have missed the start of a failover.
    regained_s: f64,
    /// The times and offsets of the primary's reports that some replica has not caught up with, oldest first.
    unreplicated: VecDeque<(f64, u64)>,
    /// All replicas have everything that was written before this time.
    replicated_s: f64,
    undisputed_since_s: Option<f64>,
    is_alone: bool,
}

impl CacheState {
    pub fn new(sentinel_count: usize) -> Self {
        let never = Attempt {
            asked_s: f64::NEG_INFINITY,
            report: None,
        };
        Self {
            sentinels: vec![never; sentinel_count],
            primary: None,
            last_primary: None,
            regained_s: f64::NEG_INFINITY,
            unreplicated: VecDeque::new(),
            replicated_s: f64::NEG_INFINITY,
            undisputed_since_s: None,
            is_alone: false,
        }
    }

    /// The server that a majority of all Sentinels names.
    pub fn primary(&self) -> Option<&str> {
        self.primary.as_deref()
    }

    /// Whether tasks are acknowledged without waiting for the replicas.
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// Whether a write that the primary has answered by that time may be acknowledged.
    pub fn may_acknowledge(&self, written_s: f64) -> bool {
        self.is_alone || written_s <= self.replicated_s
    }

    /// Records an answer of the Sentinel with that index, or its absence.
    pub fn record_sentinel(&mut self, index: usize, asked_s: f64, report: Option<SentinelReport>, now_s: f64) {
        self.sentinels[index] = Attempt { asked_s, report };
        let primary = self.find_majority_primary();
        if primary != self.primary {
            if primary.is_some() {
                if self.last_primary.is_none() || self.last_primary == primary {
                    self.regained_s = now_s;
                }
                self.last_primary.clone_from(&primary);
            }
            self.primary = primary;
            self.replicated_s = f64::NEG_INFINITY;
            self.forget_replication();
        } else if !self.is_undisputed() {
            self.stop_working_alone();
        }
    }

    /// Records an answer of the current primary.  None: it gave none, or is no primary.
    pub fn record_replication(&mut self, asked_s: f64, report: Option<ReplicationReport>, now_s: f64) {
        let Some(report) = report else {
            return self.forget_replication();
        };
        self.unreplicated.push_back((asked_s, report.offset));
        let is_replicated = |(_, offset): &mut (f64, u64)| report.replica_offset >= Some(*offset);
        while let Some((reported_s, _)) = self.unreplicated.pop_front_if(is_replicated) {
            self.replicated_s = reported_s;
        }
        if !self.is_undisputed() {
            return self.stop_working_alone();
        }
        self.is_alone = asked_s - *self.undisputed_since_s.get_or_insert(now_s) >= UNDISPUTED_S;
        // Bounds the list during a long outage.  One old report still shows that the replicas are behind.
        while self.unreplicated.get(1).is_some_and(|(at_s, _)| asked_s - at_s > 60.0) {
            self.unreplicated.pop_front();
        }
    }

    fn forget_replication(&mut self) {
        self.unreplicated.clear();
        self.stop_working_alone();
    }

    fn stop_working_alone(&mut self) {
        self.undisputed_since_s = None;
        self.is_alone = false;
    }

    fn list_reports(&self) -> impl Iterator<Item = &SentinelReport> {
        self.sentinels.iter().filter_map(|attempt| attempt.report.as_ref())
    }

    fn is_majority(&self, agrees: impl Fn(&SentinelReport) -> bool) -> bool {
        2 * self.list_reports().filter(|report| agrees(report)).count() > self.sentinels.len()
    }

    fn find_majority_primary(&self) -> Option<String> {
        let mut names = self.list_reports().map(|report| &report.primary);
        names
            .find(|name| self.is_majority(|report| report.primary == **name))
            .cloned()
    }

    /// Whether the replicas are behind, and the Sentinels mean to keep the primary all the same.
    fn is_undisputed(&self) -> bool {
        let (Some(primary), Some((behind_since_s, _))) = (self.primary(), self.unreplicated.front()) else {
            return false;
        };
        let supporters = self.list_reports().filter(|report| report.primary == primary);
        let epoch = supporters.map(|report| report.epoch).max();
        // A Sentinel that has missed a failover can't replace the new primary.
        let replaces_it = |report: &SentinelReport| {
            if report.primary == primary {
                report.is_failing_over
            } else {
                Some(report.epoch) > epoch
            }
        };
        self.sentinels.iter().all(|attempt| attempt.asked_s >= self.regained_s)
            && !self.list_reports().any(replaces_it)
            && self.is_majority(|report| report.primary == primary && report.heard_s >= behind_since_s + HEARD_AFTER_S)
    }
}
