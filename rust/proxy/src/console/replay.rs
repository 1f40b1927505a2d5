//! SHOW REPLAY: what became of the transactions whose server was lost.

use std::rc::Rc;

use super::table::Type::{Int, Text};
use super::table::{Columns, Row};
use crate::hub::Hub;

pub const REPLAY: Columns = &[
    ("database", Text),
    ("user", Text),
    ("result", Text),
    ("reason", Text),
    ("count", Int),
    ("meaning", Text),
];

/// One row for each pool, result and reason on this shard.
pub fn replay(hub: &Rc<Hub>) -> Vec<Row> {
    let mut rows = Vec::new();
    for pool in hub.all_pools() {
        for ((result, reason), count) in &*pool.replay.counts.borrow() {
            let (reason, meaning) = reason.map_or(("", ""), |reason| reason.words());
            rows.push(vec![
                pool.key.database.as_str().into(),
                pool.key.user.as_str().into(),
                (*result).into(),
                reason.into(),
                (*count).into(),
                meaning.into(),
            ]);
        }
    }
    rows
}
