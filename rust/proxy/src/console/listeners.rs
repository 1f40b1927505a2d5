//! SHOW LISTENERS: the shared LISTEN connection of each pool.

use std::rc::Rc;

use super::table::ColumnType::{Int, Text};
use super::table::{Cell, Columns, Row, format_time_ago};
use crate::shard_state::{ServerPool, ShardState};

pub const LISTENERS: Columns = &[
    ("database", Text),
    ("user", Text),
    ("state", Text),
    ("channels", Int),
    ("clients", Int),
    ("node", Text),
    ("remote_pid", Int),
    ("connect_time", Text),
    ("notifications", Int),
    ("notifications_sent", Int),
    ("gaps", Int),
];

/// One row for each pool that has or needs a listener.
pub fn show_listeners(shard: &Rc<ShardState>) -> Vec<Row> {
    let now_s = shard.now_s();
    let row = |pool: &Rc<ServerPool>| {
        let (seen, at) = (pool.subscribers.stats(), pool.subscribers.told.at.get());
        let state = match (at, seen.listening_clients) {
            (None, 0) => return None,
            (None, _) => "login",
            (Some(_), _) => "listening",
        };
        Some(vec![
            pool.key.database.as_str().into(),
            pool.key.user.as_str().into(),
            state.into(),
            seen.listened_channels.into(),
            seen.listening_clients.into(),
            at.map(|(node, ..)| shard.node_name(node)).into(),
            at.map_or(Cell::Null, |(_, pid, _)| u64::from(pid).into()),
            at.map(|(.., since_s)| format_time_ago(now_s - since_s)).into(),
            seen.notifications.into(),
            seen.notifications_sent.into(),
            seen.listen_gaps.into(),
        ])
    };
    shard.all_pools().iter().filter_map(row).collect()
}
