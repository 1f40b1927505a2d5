//! What was done lately, beside what was done in all: monitoring made for `PgBouncer` reads both.

use std::cell::Cell;

/// As long as there (`stats_period`).
const PERIOD_S: f64 = 60.0;

/// How many of each: see [`KINDS`].
pub type Totals = [u64; KINDS.len()];

/// What is counted, by the names that they have there.  Times are in microseconds.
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

/// Since when something is counted, and what had been done by then.
type Mark = (f64, Totals);

/// The beginnings of this period and of the one before it.
pub struct Periods {
    newer: Cell<Mark>,
    older: Cell<Mark>,
}

impl Periods {
    pub fn new(now_s: f64) -> Self {
        let begin = Cell::new((now_s, Totals::default()));
        Self {
            newer: begin.clone(),
            older: begin,
        }
    }

    /// To be called now and then.
    pub fn turn(&self, now_s: f64, totals: impl FnOnce() -> Totals) {
        if now_s - self.newer.get().0 >= PERIOD_S {
            self.older.set(self.newer.replace((now_s, totals())));
        }
    }

    /// What was done in the last seconds, one to two periods, and how many those are.
    pub fn recent(&self, now_s: f64, totals: Totals) -> (f64, Totals) {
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
        periods.turn(59.0, || panic!("it is not over"));
        assert_eq!(periods.recent(30.0, done(3)), (30.0, done(3)));
        periods.turn(60.0, || done(10));
        assert_eq!(periods.recent(90.0, done(15)), (90.0, done(15)));
        periods.turn(120.0, || done(18));
        assert_eq!(periods.recent(130.0, done(20)), (70.0, done(10)));
    }
}
