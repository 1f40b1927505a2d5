//! SHOW REPLAY: which transactions are covered, and what became of those whose server was lost.

use super::table::ColumnType::{Float, Int, Text};
use super::table::{Columns, Row};
use crate::stats::Stats;

pub const REPLAY: Columns = &[
    ("database", Text),
    ("user", Text),
    ("result", Text),
    ("reason", Text),
    ("count", Int),
    ("percent", Float),
    ("meaning", Text),
];

/// One row for each pool, result and reason. The commonest reason of a result comes first.
pub fn show_replay(stats: &Stats) -> Vec<Row> {
    let mut rows = Vec::new();
    for pool in &stats.pools {
        let mut fates: Vec<_> = pool.replay.0.iter().collect();
        fates.sort_by_key(|((fate, _), count)| (*fate, std::cmp::Reverse(**count)));
        for ((fate, reason), count) in &fates {
            let alike = fates.iter().filter(|((of, _), _)| of.is_sampled() == fate.is_sampled());
            let all: u64 = alike.map(|(_, count)| **count).sum();
            let (result, meaning) = fate.name_and_meaning();
            let (reason, meaning) = reason.map_or(
                ("", meaning),
                flightmode_pooler::replay::reason::NoReplayReason::name_and_meaning,
            );
            rows.push(vec![
                pool.database.as_str().into(),
                pool.user.as_str().into(),
                result.into(),
                reason.into(),
                (**count).into(),
                ((**count as f64 * 1000.0 / all as f64).round() / 10.0).into(),
                meaning.into(),
            ]);
        }
    }
    rows
}
