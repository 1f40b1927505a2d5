//! Tells the transactions that had ended before the gap from those that may have run in it.
//!
//! Only transaction IDs decide that, because no two clocks agree. But a crash loses the last IDs,
//! and the new primary gives them out again. So an ID counts only up to a *witness*: a commit that
//! the lost server had shown, and that the new primary has too. Another role could repeat a lost
//! commit's ID and time, so a commit under its origin is no witness.

use std::collections::VecDeque;

use super::format_timestamp;

/// How many witnesses a pool remembers. The last few may not have reached the standby.
const REMEMBERED: usize = 16;

/// The query whether a VACUUM works on a table that the replay has written. It may have erased the
/// `xmax` of a holder that rolled back. The second column lets `HAS_VACUUMED` see the latest state.
pub const IS_VACUUMING: &str = "SELECT EXISTS (SELECT FROM pg_locks own \
    JOIN pg_locks other USING (database, relation) \
    WHERE own.pid = pg_backend_pid() AND own.mode = 'RowExclusiveLock' AND relation >= 16384 \
    AND other.mode = 'ShareUpdateExclusiveLock'), pg_stat_clear_snapshot()";
/// The query whether such a VACUUM has ended since the server's start. Ask it after `IS_VACUUMING`.
pub const HAS_VACUUMED: &str = "SELECT NOT current_setting('track_counts')::bool OR EXISTS (\
    SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' \
    AND relation >= 16384 AND pg_postmaster_start_time() <= greatest(\
    pg_stat_get_last_vacuum_time(relation), pg_stat_get_last_autovacuum_time(relation)))";

/// Names the time from one start or crash of Postgres to the next. No ID repeats within it.
pub type PostmasterEpoch = (i64, i64);

/// A commit that a server has shown. Its time only tells it from another commit with that ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenCommit {
    pub xid: u64,
    pub micros: i64,
}

/// What a check has seen of other transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct XidHorizon {
    /// Each transaction with a lower ID had ended.
    pub xmin: u64,
    pub last_commit: Option<SeenCommit>,
}

/// The last commits that a pool's checks have seen.
#[derive(Debug, Default)]
pub struct SeenCommits(VecDeque<(PostmasterEpoch, SeenCommit)>);

impl SeenCommits {
    pub fn add(&mut self, of: PostmasterEpoch, witness: SeenCommit) {
        if self.0.front() != Some(&(of, witness)) {
            self.0.truncate(REMEMBERED - 1);
            self.0.push_front((of, witness));
        }
    }

    pub fn list(&self, of: PostmasterEpoch) -> Vec<SeenCommit> {
        let own = self.0.iter().filter(|(known, _)| *known == of);
        own.map(|(_, witness)| *witness).collect()
    }
}

/// The query for the highest ID among the witnesses that a server has. It gives NULL for none.
/// `is_trusted` is a condition on the commit's `roident`.
pub fn build_last_xid_query(witnesses: &[SeenCommit], is_trusted: &str) -> String {
    let write = |one: &SeenCommit| format!(", ({}, {})", one.xid, format_timestamp("timestamptz", one.micros));
    let rows = witnesses.iter().map(write).collect::<Vec<_>>().concat();
    format!(
        "SELECT max(x) FROM (VALUES (3::int8, NULL::timestamptz){rows}) AS witnesses (x, at), \
         pg_xact_commit_timestamp_origin(xid(x::text::xid8)) AS c WHERE c.timestamp = at AND {is_trusted}"
    )
}

/// What is proven about IDs on the new server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct XidBounds {
    /// Each lower ID had ended before the unit began.
    pub before_unit: u64,
    /// Each lower ID had ended before the loss.
    pub before_loss: u64,
    /// The ID of the first run, if nobody else can have got it.
    pub lost_xid: Option<u64>,
    /// The server is the same, and has not crashed. So each row of the first run has got an `xmax`.
    pub has_first_run: bool,
}

impl XidBounds {
    /// `first` was seen before the unit, and `last` before the loss. No ID below `unique_below` was
    /// given out twice. That is `u64::MAX` in the same incarnation.
    pub fn new(first: XidHorizon, last: XidHorizon, xid: Option<u64>, unique_below: u64) -> Self {
        Self {
            before_unit: first.xmin.min(unique_below),
            before_loss: last.xmin.min(unique_below),
            lost_xid: xid.filter(|xid| *xid < unique_below),
            has_first_run: unique_below == u64::MAX,
        }
    }

    /// The condition that the 32-bit ID in `column` may be from the gap.
    pub fn build_gap_condition(&self, column: &str) -> String {
        format!(
            "pg_catalog.age({column}) OPERATOR(pg_catalog.<=) pg_catalog.age('{}'::pg_catalog.xid)",
            self.before_loss as u32
        )
    }

    /// The query whether somebody may have had one of the replay's tables in the gap. It finds the
    /// mark that a proxy sets for a table lock (see `table_locks`), and the traces of DDL.
    pub fn build_table_query(&self) -> String {
        let is_late = |table: &str| {
            let [made, changed] = ["xmin", "xmax"].map(|column| self.build_gap_condition(&format!("{table}.{column}")));
            format!("({made} OR {changed})")
        };
        format!(
            "SELECT flightmode_find_table_lock() >= {} OR EXISTS (SELECT FROM pg_locks \
             JOIN pg_class c ON c.oid = relation WHERE pid = pg_backend_pid() \
             AND relation >= 16384 AND ({} OR EXISTS (\
             SELECT FROM pg_attribute a WHERE attrelid = c.oid AND {})))",
            self.before_unit,
            is_late("c"),
            is_late("a"),
        )
    }

    /// The query whether somebody may have had a key in the gap. Such a holder leaves no trace but
    /// its ID. It has ended by now, or the replay would still wait for it.
    pub fn build_key_query(&self) -> String {
        let first_free = self.before_loss + u64::from(self.lost_xid == Some(self.before_loss));
        format!("SELECT pg_snapshot_xmax(pg_current_snapshot()) > '{first_free}'")
    }
}
