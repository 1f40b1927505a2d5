//! Builds the tables of the SHOW commands. A column has `PgBouncer`'s name if it has the same
//! meaning.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use flightmode_pooler::pool::ClientId;
use serde_json::Value;

use super::listeners::{LISTENERS, show_listeners};
use super::replay::{REPLAY, show_replay};
use super::table::ColumnType::{Float, Int, Text};
use super::table::{Cell, Columns, Row, Table, format_time_ago};
use crate::activity::ClientState;
use crate::config::{Config, PoolMode};
use crate::shard_state::{ConsoleClient, ServerPool, ShardState};
use crate::stats::{PoolStats, Stats};

/// The table for `SHOW what`. `None` for an unknown name.
pub async fn build_table(shard: &Rc<ShardState>, what: &str) -> Option<Table> {
    let shards = shard.shards.clone();
    let (columns, rows) = match what {
        "pools" => (POOLS, pool_rows(&shards.stats().await)),
        "stats" | "stats_totals" | "stats_averages" | "totals" => {
            return Some(super::stats::build_table(what, &shards.stats().await));
        }
        "databases" => (DATABASES, database_rows(shard, &shards.stats().await)),
        "users" => (USERS, user_rows(shard, &shards.stats().await)),
        "topology" => (TOPOLOGY, topology_rows(shard, &shards.stats().await)),
        "lists" => (LISTS, list_rows(shard, &shards.stats().await)),
        "mem" => (MEM, memory_rows(shard, &shards.stats().await)),
        "state" => (STATE, state_rows(shard, &shards.stats().await)),
        "clients" => (SOCKETS, shards.collect(client_rows).await.concat()),
        "servers" => (SOCKETS, shards.collect(server_rows).await.concat()),
        "listeners" => (LISTENERS, shards.collect(show_listeners).await.concat()),
        "replay" => (REPLAY, show_replay(&shards.stats().await)),
        "config" => (CONFIG, config_rows(&shard.config())),
        "version" => (
            &[("version", Text)] as Columns,
            vec![vec![format!("Flightmode {}", env!("CARGO_PKG_VERSION")).into()]],
        ),
        _ => return None,
    };
    Some(Table { columns, rows })
}

fn pool_mode_cell(mode: PoolMode) -> Cell {
    match mode {
        PoolMode::Transaction => "transaction",
        PoolMode::Session => "session",
        PoolMode::Statement => "statement",
    }
    .into()
}

const POOLS: Columns = &[
    ("database", Text),
    ("user", Text),
    ("cl_active", Int),
    ("cl_waiting", Int),
    ("cl_active_cancel_req", Int),
    ("cl_waiting_cancel_req", Int),
    ("sv_active", Int),
    ("sv_active_cancel", Int),
    ("sv_being_canceled", Int),
    ("sv_idle", Int),
    ("sv_used", Int),
    ("sv_tested", Int),
    ("sv_login", Int),
    ("maxwait", Int),
    ("maxwait_us", Int),
    ("pool_mode", Text),
    ("paused", Int),
    ("failure", Text),
];

fn pool_rows(stats: &Stats) -> Vec<Row> {
    let row = |pool: &PoolStats| {
        let wait_us = (pool.oldest_wait_s * 1e6) as u64;
        vec![
            pool.database.as_str().into(),
            pool.user.as_str().into(),
            // As in `PgBouncer`, every client that does not wait is active.
            (pool.clients_active + pool.clients_idle).into(),
            pool.clients_waiting.into(),
            // Cancel requests are not counted as clients.
            0_usize.into(),
            0_usize.into(),
            pool.servers_active.into(),
            0_usize.into(),
            pool.servers_cancelled.into(),
            pool.servers_idle.into(),
            // The proxy never holds an idle server back to test it.
            0_usize.into(),
            0_usize.into(),
            pool.servers_login.into(),
            (wait_us / 1_000_000).into(),
            (wait_us % 1_000_000).into(),
            pool_mode_cell(pool.mode),
            pool.paused.into(),
            pool.failure.clone().into(),
        ]
    };
    stats.pools.iter().map(row).collect()
}

const DATABASES: Columns = &[
    ("name", Text),
    ("host", Text),
    ("port", Int),
    ("database", Text),
    ("force_user", Text),
    ("pool_size", Int),
    ("min_pool_size", Int),
    ("reserve_pool_size", Int),
    ("reserve_pool", Int),
    ("pool_mode", Text),
    ("max_connections", Int),
    ("current_connections", Int),
    ("max_client_connections", Int),
    ("current_client_connections", Int),
    ("paused", Int),
    ("disabled", Int),
];

fn database_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let config = shard.config();
    let listed = config.databases.keys().map(String::as_str);
    let used = stats.pools.iter().map(|pool| pool.database.as_str());
    let names: BTreeSet<&str> = listed.chain(used).collect();
    let primary = stats.topology.primary.as_ref();
    let node = primary.and_then(|name| config.nodes.get(name));
    let row = |name: &str| {
        let database = config.database(name).unwrap_or_default();
        let of: Vec<_> = stats.pools.iter().filter(|p| p.database == name).collect();
        vec![
            name.into(),
            node.map(|node| node.host.clone()).into(),
            node.map_or(Cell::Null, |node| usize::from(node.port).into()),
            database.dbname.as_deref().unwrap_or(name).into(),
            database.user.clone().into(),
            database.pool_size.into(),
            database.min_pool_size.into(),
            database.reserve.into(),
            database.reserve.into(),
            pool_mode_cell(database.pool_mode.unwrap_or_default()),
            database.max_db_connections.into(),
            of.iter().map(|p| p.server_count()).sum::<usize>().into(),
            match database.max_clients {
                0 => config.limits.per_database.into(),
                own => own.into(),
            },
            of.iter().map(|p| p.client_count()).sum::<usize>().into(),
            shard.is_paused(name).into(),
            false.into(),
        ]
    };
    names.into_iter().map(row).collect()
}

const USERS: Columns = &[
    ("name", Text),
    ("pool_size", Text),
    ("reserve_pool_size", Text),
    ("pool_mode", Text),
    ("max_user_connections", Int),
    ("current_connections", Int),
    ("max_user_client_connections", Int),
    ("current_client_connections", Int),
];

fn user_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let config = shard.config();
    let listed = shard.authenticator().map(|auth| auth.users.names());
    let listed = listed.unwrap_or_default();
    let used = stats.pools.iter().map(|pool| pool.user.clone());
    let used = used.chain(shard.shards.census.users());
    let limited = config.users.keys().cloned();
    let names: BTreeSet<String> = listed.into_iter().chain(used).chain(limited).collect();
    let row = |name: &String| {
        let settings = config.users.get(name).cloned().unwrap_or_default();
        let most = match settings.max_connections {
            0 => config.limits.per_user,
            most => most,
        };
        let of: Vec<_> = stats.pools.iter().filter(|p| p.user == *name).collect();
        vec![
            name.as_str().into(),
            // As in `PgBouncer`, this is a text, which is empty if the database's value applies.
            settings.pool_size.map_or_else(String::new, |n| n.to_string()).into(),
            settings.reserve.map_or_else(String::new, |n| n.to_string()).into(),
            settings.pool_mode.map_or(Cell::Null, pool_mode_cell),
            settings.max_servers.into(),
            of.iter().map(|p| p.server_count()).sum::<usize>().into(),
            most.into(),
            shard.shards.census.count_for_user(name).into(),
        ]
    };
    names.iter().map(row).collect()
}

const TOPOLOGY: Columns = &[
    ("node", Text),
    ("role", Text),
    ("host", Text),
    ("port", Int),
    ("usable", Int),
    ("lag_s", Float),
    ("replayed", Text),
    ("term", Int),
    ("revision", Int),
];

fn topology_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let known = &stats.topology;
    let row = |(name, node): (&String, &crate::config::NodeConfig)| {
        let is_primary = known.primary.as_ref() == Some(name);
        let standby = known.standbys.iter().find(|standby| standby.node == *name);
        let role = match (is_primary, standby) {
            (true, _) => "primary",
            (false, Some(_)) => "standby",
            (false, None) => "unknown",
        };
        let usable = (is_primary && !known.fenced) || standby.is_some();
        vec![
            name.as_str().into(),
            role.into(),
            node.host.as_str().into(),
            usize::from(node.port).into(),
            usable.into(),
            standby.map_or(Cell::Null, |standby| standby.lag_s.into()),
            standby.map(|standby| standby.replayed.clone()).into(),
            known.term.into(),
            known.revision.into(),
        ]
    };
    shard.config().nodes.iter().map(row).collect()
}

const LISTS: Columns = &[("list", Text), ("items", Int)];

fn list_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let sum = |of: fn(&PoolStats) -> usize| stats.pools.iter().map(of).sum::<usize>();
    let refused = stats.logins.refused.values().sum::<u64>();
    let rows: [(&str, Cell); 16] = [
        ("databases", database_rows(shard, stats).len().into()),
        ("users", user_rows(shard, stats).len().into()),
        ("pools", stats.pools.len().into()),
        ("used_clients", stats.clients.into()),
        ("held_clients", stats.holds.now.into()),
        ("free_servers", sum(|pool| pool.servers_idle).into()),
        ("used_servers", sum(|pool| pool.servers_active).into()),
        ("login_servers", sum(|pool| pool.servers_login).into()),
        ("accepted_logins", stats.logins.accepted.into()),
        ("refused_logins", refused.into()),
        // Tools expect these PgBouncer rows, which have no meaning here.
        ("free_clients", 0_usize.into()),
        ("login_clients", 0_usize.into()),
        ("dns_names", 0_usize.into()),
        ("dns_zones", 0_usize.into()),
        ("dns_queries", 0_usize.into()),
        ("dns_pending", 0_usize.into()),
    ];
    rows.into_iter().map(|(name, items)| vec![name.into(), items]).collect()
}

const MEM: Columns = &[("name", Text), ("memtotal", Int)];

fn memory_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let cap = shard.config().limits.memory_mb << 20;
    vec![
        vec!["kept for clients".into(), stats.memory_bytes.into()],
        vec!["cap (memory_mb)".into(), cap.into()],
    ]
}

const STATE: Columns = &[("key", Text), ("value", Text)];

fn state_rows(shard: &Rc<ShardState>, stats: &Stats) -> Vec<Row> {
    let yes = |is: bool| if is { "yes" } else { "no" };
    let paused = shard.paused.borrow().contains(&None);
    let held = stats.topology.primary.is_none() || stats.topology.fenced;
    vec![
        vec!["active".into(), yes(!paused && !stats.draining).into()],
        vec!["paused".into(), yes(paused).into()],
        vec!["draining".into(), yes(stats.draining).into()],
        vec!["held".into(), yes(held).into()],
        vec!["shards".into(), stats.shards.to_string().into()],
        vec!["uptime_s".into(), format!("{:.0}", stats.uptime_s).into()],
    ]
}

/// The keys are the paths of the proxy's settings. Two more have the names that exporters expect.
const CONFIG: Columns = &[("key", Text), ("value", Text), ("default", Text), ("changeable", Text)];

fn config_rows(config: &Config) -> Vec<Row> {
    let flat = |config: &Config| {
        let mut rows = BTreeMap::new();
        flatten_json("", &serde_json::json!(config), &mut rows);
        rows
    };
    let plain = serde_json::from_str::<Config>(r#"{"listen":[],"nodes":{}}"#);
    let defaults = plain.map_or_default(|config| flat(&config));
    let row = |(key, value): (String, Option<String>)| {
        let at_start = key.starts_with("listen") || key == "shards" || key == "admin.unix";
        vec![
            key.as_str().into(),
            value.into(),
            defaults.get(&key).cloned().flatten().into(),
            (if at_start { "no" } else { "yes" }).into(),
        ]
    };
    let as_there = [
        ("max_client_conn", config.limits.max_clients),
        ("max_user_connections", 0),
    ];
    let as_there =
        as_there.map(|(name, value)| -> Row { vec![name.into(), value.to_string().into(), Cell::Null, "no".into()] });
    let rows = flat(config).into_iter().map(row);
    rows.chain(as_there).collect()
}

fn flatten_json(name: &str, value: &Value, rows: &mut BTreeMap<String, Option<String>>) {
    match value {
        Value::Object(fields) => {
            for (key, value) in fields {
                let name = if name.is_empty() {
                    key.clone()
                } else {
                    format!("{name}.{key}")
                };
                flatten_json(&name, value, rows);
            }
        }
        Value::Null => drop(rows.insert(name.to_owned(), None)),
        Value::String(text) => drop(rows.insert(name.to_owned(), Some(text.clone()))),
        other => drop(rows.insert(name.to_owned(), Some(other.to_string()))),
    }
}

const SOCKETS: Columns = &[
    ("type", Text),
    ("user", Text),
    ("database", Text),
    ("state", Text),
    ("addr", Text),
    ("port", Int),
    ("connect_time", Text),
    ("wait", Int),
    ("wait_us", Int),
    ("close_needed", Int),
    ("link", Text),
    ("remote_pid", Int),
    ("tls", Text),
    ("application_name", Text),
    ("id", Int),
    ("node", Text),
    ("state_s", Float),
];

fn client_rows(shard: &Rc<ShardState>) -> Vec<Row> {
    let now_s = shard.now_s();
    let mut rows = Vec::new();
    for (id, entry) in &*shard.clients.borrow() {
        let doing = entry.at.activity.state();
        let for_s = entry.at.activity.state_age_s(now_s);
        let wait_us = if doing == ClientState::Waiting {
            (for_s * 1e6) as u64
        } else {
            0
        };
        let local = entry.address.is_empty();
        let state = match doing {
            ClientState::Waiting => "waiting",
            ClientState::Idle => "idle",
            ClientState::Running | ClientState::InTransaction => "active",
        };
        let server = entry.at.server.get();
        let node = server.and_then(|server| entry.pool.node_of(server));
        rows.push(vec![
            "C".into(),
            entry.about.user.as_str().into(),
            entry.pool.key.database.as_str().into(),
            state.into(),
            (if local { "unix" } else { &entry.address }).into(),
            usize::from(entry.about.port).into(),
            format_time_ago(now_s - entry.about.since_s).into(),
            (wait_us / 1_000_000).into(),
            (wait_us % 1_000_000).into(),
            shard.draining.get().into(),
            server.map(|server| server.0.to_string()).into(),
            pid_cell(entry.at.key.borrow().as_deref()),
            entry.about.tls.clone().unwrap_or_default().into(),
            entry.about.application.as_str().into(),
            id.0.into(),
            node.map(|node| shard.node_name(node)).into(),
            for_s.into(),
        ]);
    }
    for (id, operator) in &*shard.operators.borrow() {
        rows.push(operator_row(*id, operator, now_s));
    }
    rows.sort_by(|left, right| format!("{:?}", left[14]).cmp(&format!("{:?}", right[14])));
    rows
}

/// The row of a console connection. `PgBouncer` lists those too.
fn operator_row(id: ClientId, operator: &ConsoleClient, now_s: f64) -> Row {
    let (about, address) = (&operator.about, &operator.address);
    let for_s = now_s - about.since_s;
    vec![
        "C".into(),
        about.user.as_str().into(),
        operator.database.as_str().into(),
        "active".into(),
        (if address.is_empty() { "unix" } else { address }).into(),
        usize::from(about.port).into(),
        format_time_ago(for_s).into(),
        0_usize.into(),
        0_usize.into(),
        false.into(),
        Cell::Null,
        Cell::Null,
        about.tls.clone().unwrap_or_default().into(),
        about.application.as_str().into(),
        id.0.into(),
        Cell::Null,
        for_s.into(),
    ]
}

fn pid_cell(key: Option<&flightmode_wire::startup::CancelKey>) -> Cell {
    key.map_or(Cell::Null, |key| u64::from(key.pid()).into())
}

fn server_rows(shard: &Rc<ShardState>) -> Vec<Row> {
    let pools = shard.all_pools();
    pools.iter().flat_map(|pool| pool_server_rows(shard, pool)).collect()
}

fn pool_server_rows(shard: &Rc<ShardState>, pool: &Rc<ServerPool>) -> Vec<Row> {
    let now_s = shard.now_s();
    let clients = shard.clients.borrow();
    let row = |seen: flightmode_pooler::pool::admin::ServerInfo| {
        let target = shard.node_endpoint(seen.node);
        let state = match (seen.connecting, seen.client) {
            (true, _) => "login",
            (false, Some(_)) => "active",
            (false, None) => "idle",
        };
        let entry = seen.client.and_then(|client| clients.get(&client));
        let key = match entry {
            Some(entry) => pid_cell(entry.at.key.borrow().as_deref()),
            None => pid_cell(pool.cancel_key_of(seen.server).as_deref()),
        };
        let born_s = pool.connected_at_s(seen.server).unwrap_or(now_s);
        vec![
            "S".into(),
            pool.key.user.as_str().into(),
            pool.key.database.as_str().into(),
            state.into(),
            target.as_ref().map(|target| target.host.clone()).into(),
            target.as_ref().map_or(0, |target| usize::from(target.port)).into(),
            format_time_ago(now_s - born_s).into(),
            0_usize.into(),
            0_usize.into(),
            seen.closing.into(),
            seen.client.map(|client| client.0.to_string()).into(),
            key,
            Cell::from(target.filter(|target| target.tls.is_some()).map(|_| "TLS".to_owned())),
            entry.map_or_default(|entry| entry.about.application.clone()).into(),
            seen.server.0.into(),
            shard.node_name(seen.node).into(),
            match entry {
                Some(entry) => entry.at.activity.state_age_s(now_s).into(),
                None => (now_s - seen.idle_since_s).into(),
            },
        ]
    };
    pool.machine.borrow().list_servers().into_iter().map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_shown_by_their_path_with_their_default() {
        let text = r#"{"listen":[],"nodes":{},"limits":{"max_clients":7}}"#;
        let config: Config = serde_json::from_str(text).unwrap();
        let rows = super::config_rows(&config);
        let row = rows.iter().find(|row| row[0] == "limits.max_clients".into());
        let expected: Row = ["limits.max_clients", "7", "10000", "yes"].map(Cell::from).into();
        assert_eq!(row, Some(&expected));
    }
}
