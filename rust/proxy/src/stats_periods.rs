//! Counts recent activity. Monitoring tools for `PgBouncer` read it besides the totals.

use std::cell::Cell;

/// The default of `PgBouncer`'s `stats_period`.
const PERIOD_S: f64 = 60.0;

/// One counter for each of [`KINDS`].
pub type Totals = [u64; KINDS.len()];

/// The counters, under `PgBouncer`'s names. Times are in microseconds.
pub const KINDS: [&str; 10] = [
    "xact_count",
    "query_count",
    "received",
    "sent",
    "xact_time",
    "query_time",
    "wait_time",
    "client_parse_count",
    "server_parse_count",
    "bind_count",
];

/// The start of a period, and the totals at that time.
type PeriodStart = (f64, Totals);

/// The starts of the current and the previous period.
pub struct Periods {
    newer: Cell<PeriodStart>,
    older: Cell<PeriodStart>,
}

impl Periods {
    pub fn new(now_s: f64) -> Self {
        let begin = Cell::new((now_s, Totals::default()));
        Self {
            newer: begin.clone(),
            older: begin,
        }
    }

    /// Begins a new period if the current one is over. Call it regularly.
    pub fn rotate(&self, now_s: f64, totals: impl FnOnce() -> Totals) {
        if now_s - self.newer.get().0 >= PERIOD_S {
            self.older.set(self.newer.replace((now_s, totals())));
        }
    }

    /// The recent time span in seconds (one to two periods), and the counts within it.
    pub fn recent_counts(&self, now_s: f64, totals: Totals) -> (f64, Totals) {
        let (since_s, before) = self.older.get();
        let mut recent = totals;
        for (total, before) in recent.iter_mut().zip(before) {
            *total -= before;
        }
        (now_s - since_s, recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_older_than_two_periods_is_forgotten() {
        let periods = Periods::new(0.0);
        let done = |count: u64| [count; KINDS.len()];
        periods.rotate(59.0, || panic!("it is not over"));
        assert_eq!(periods.recent_counts(30.0, done(3)), (30.0, done(3)));
        periods.rotate(60.0, || done(10));
        assert_eq!(periods.recent_counts(90.0, done(15)), (90.0, done(15)));
        periods.rotate(120.0, || done(18));
        assert_eq!(periods.recent_counts(130.0, done(20)), (70.0, done(10)));
    }
}
