//! SHOW STATS and its relatives, with the columns of `PgBouncer`.

use std::collections::BTreeMap;

use super::table::ColumnType::{Int, Text};
use super::table::{Cell, Columns, Row, Table};
use crate::stats::Stats;
use crate::stats_periods::{KINDS, Totals};

const STATS: Columns = &[
    ("database", Text),
    ("total_xact_count", Int),
    ("total_query_count", Int),
    ("total_received", Int),
    ("total_sent", Int),
    ("total_xact_time", Int),
    ("total_query_time", Int),
    ("total_wait_time", Int),
    ("total_client_parse_count", Int),
    ("total_server_parse_count", Int),
    ("total_bind_count", Int),
    ("avg_xact_count", Int),
    ("avg_query_count", Int),
    ("avg_recv", Int),
    ("avg_sent", Int),
    ("avg_xact_time", Int),
    ("avg_query_time", Int),
    ("avg_wait_time", Int),
    ("avg_client_parse_count", Int),
    ("avg_server_parse_count", Int),
    ("avg_bind_count", Int),
];

/// The columns of a table with only totals or only averages.
const HALF: Columns = &[
    ("database", Text),
    ("xact_count", Int),
    ("query_count", Int),
    ("bytes_received", Int),
    ("bytes_sent", Int),
    ("xact_time", Int),
    ("query_time", Int),
    ("wait_time", Int),
    ("client_parse_count", Int),
    ("server_parse_count", Int),
    ("bind_count", Int),
];

/// One database's counters, in total and for the last period.
#[derive(Default)]
struct DatabaseTotals {
    totals: Totals,
    recent_s: f64,
    recent: Totals,
}

impl DatabaseTotals {
    fn add(&mut self, totals: &Totals, recent_s: f64, recent: &Totals) {
        let all = self.totals.iter_mut().zip(totals);
        for (sum, more) in all.chain(self.recent.iter_mut().zip(recent)) {
            *sum += more;
        }
        self.recent_s = self.recent_s.max(recent_s);
    }

    /// Averages the last period: counts per second, and times per transaction or query.
    fn averages(&self) -> Totals {
        let by_second = |count: u64| (count as f64 / self.recent_s.max(1.0)) as u64;
        let mut averages = self.recent.map(by_second);
        for (time, count) in [("xact_time", "xact_count"), ("query_time", "query_count")] {
            let at = |name: &str| KINDS.iter().position(|kind| *kind == name).unwrap_or(0);
            averages[at(time)] = self.recent[at(time)] / self.recent[at(count)].max(1);
        }
        averages
    }
}

/// The table for `SHOW what`.
pub fn build_table(what: &str, stats: &Stats) -> Table {
    let mut by_database: BTreeMap<&str, DatabaseTotals> = BTreeMap::new();
    for pool in &stats.pools {
        let name = if what == "totals" { "" } else { &pool.database };
        let done = by_database.entry(name).or_default();
        done.add(&pool.sums.totals(), pool.recent_s, &pool.recent);
    }
    let row = |(database, done): (&str, DatabaseTotals)| -> Row {
        let (totals, averages) = (done.totals, done.averages());
        let numbers: Vec<u64> = match what {
            "stats_totals" => totals.into(),
            "stats_averages" => averages.into(),
            _ => totals.into_iter().chain(averages).collect(),
        };
        let numbers = numbers.into_iter().map(Cell::from);
        std::iter::once(database.into()).chain(numbers).collect()
    };
    let columns = match what {
        "stats_totals" | "stats_averages" => HALF,
        _ => STATS,
    };
    Table {
        columns,
        rows: by_database.into_iter().map(row).collect(),
    }
}
