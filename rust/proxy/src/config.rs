//! The proxy's configuration, as the Python launcher writes it.
//!
//! Every setting except `listen` and `nodes` has a default. An unknown setting is an error.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use flightmode_pooler::topology::Lsn;
use serde::{Deserialize, Serialize};

/// The whole configuration.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub listen: Vec<ListenConfig>,
    #[serde(default = "default_shards")]
    pub shards: usize,
    #[serde(default)]
    pub client_tls: ClientTls,
    #[serde(default)]
    pub server_tls: ServerTls,
    pub nodes: BTreeMap<String, NodeConfig>,
    #[serde(default)]
    pub databases: BTreeMap<String, DatabaseConfig>,
    #[serde(default)]
    pub users: BTreeMap<String, UserConfig>,
    #[serde(default)]
    pub auth: AuthConfig,
    #[serde(default)]
    pub admin: AdminConfig,
    #[serde(default)]
    pub limits: Limits,
    #[serde(default)]
    pub times: Timeouts,
    #[serde(default = "default_max_prepared")]
    pub max_prepared: usize,
    #[serde(default)]
    pub ignore_startup: Vec<String>,
    #[serde(default)]
    pub proxy_protocol: bool,
    #[serde(default)]
    pub replay: ReplayMode,
    /// Whether servers load the proxy's library (see `server::library`).
    #[serde(default = "default_server_library")]
    pub server_library: bool,
    /// A client is a background worker if the path of its cgroup begins with one of these.
    #[serde(default)]
    pub worker_cgroups: Vec<String>,
}

fn default_server_library() -> bool {
    true
}

/// What the proxy does for a transaction whose server is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplayMode {
    Off,
    /// Find out whether it has committed.
    Outcome,
    /// Also run it again, unless it is a block that has written.
    #[default]
    Strict,
    /// The same as `Strict`.
    Full,
}

impl ReplayMode {
    pub fn allows_replay(self) -> bool {
        matches!(self, Self::Strict | Self::Full)
    }
}

/// An address to listen on.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(untagged, deny_unknown_fields)]
pub enum ListenConfig {
    Tcp {
        host: String,
        port: u16,
        /// Each connection begins with a PROXY header that names the real client.
        #[serde(default)]
        proxy_protocol: bool,
    },
    Unix {
        unix: PathBuf,
        #[serde(default = "default_socket_mode")]
        mode: String,
    },
}

/// How a socket's connections are treated.
#[derive(Clone, Copy, Debug, Default)]
pub struct SocketKind {
    /// Each connection begins with a PROXY header that names the real client.
    pub proxied: bool,
    /// This is the console's Unix socket. Its file permissions decide who may connect.
    pub admin: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ClientTlsMode {
    #[default]
    Disable,
    Allow,
    Require,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClientTls {
    pub mode: ClientTlsMode,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub client_ca: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerTlsMode {
    #[default]
    Disable,
    Prefer,
    Require,
    VerifyFull,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ServerTls {
    pub mode: ServerTlsMode,
    pub ca: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
}

/// A database node.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    pub host: String,
    pub port: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum PoolMode {
    #[default]
    Transaction,
    Session,
    Statement,
}

/// A database, under the name that clients use. `*` matches every other name.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct DatabaseConfig {
    pub pool_mode: Option<PoolMode>,
    pub replay: Option<ReplayMode>,
    pub pool_size: usize,
    pub min_pool_size: usize,
    pub reserve: usize,
    /// Its name on the server, if that differs.
    pub dbname: Option<String>,
    pub settings: BTreeMap<String, String>,
    pub max_db_connections: usize,
    /// Overrides `times.query_wait_s`.
    pub query_wait_s: Option<f64>,
    /// The maximum number of its clients. 0 means `limits.per_database`.
    pub max_clients: usize,
    /// A fixed user for all server logins. All clients of the database then share one pool.
    pub user: Option<String>,
    /// A file with that user's password on one line. The default is the users file's entry.
    pub secret_file: Option<PathBuf>,
}

impl Default for DatabaseConfig {
    fn default() -> Self {
        Self {
            pool_mode: None,
            replay: None,
            pool_size: 20,
            min_pool_size: 0,
            reserve: 0,
            dbname: None,
            settings: BTreeMap::new(),
            max_db_connections: 0,
            query_wait_s: None,
            max_clients: 0,
            user: None,
            secret_file: None,
        }
    }
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct UserConfig {
    pub pool_mode: Option<PoolMode>,
    pub replay: Option<ReplayMode>,
    pub max_connections: usize,
    /// The maximum number of the user's servers, over all databases. 0 means no limit.
    pub max_servers: usize,
    /// Timeouts that override those of `times`.
    pub query_wait_s: Option<f64>,
    pub client_idle_s: Option<f64>,
    pub idle_in_transaction_s: Option<f64>,
    pub query_s: Option<f64>,
    /// A pool size and reserve that override the database's.
    pub pool_size: Option<usize>,
    pub reserve: Option<usize>,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuthConfig {
    pub rules: Vec<HbaRule>,
    pub users_file: Option<PathBuf>,
    pub query: Option<AuthQuery>,
    /// A lasting secret that all proxies share. The mock salts of unknown users derive from it. So
    /// they are the same on every proxy and after a restart, like real salts. It MUST NOT be
    /// guessable: anybody can get a salt, and test guesses against it.
    pub salt_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleType {
    Local,
    Host,
    HostSsl,
    HostNoSsl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AuthMethod {
    #[serde(rename = "scram-sha-256")]
    Scram,
    Md5,
    Cert,
    Trust,
    Reject,
}

/// An access rule, as in `pg_hba.conf`. The first matching rule decides.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct HbaRule {
    #[serde(rename = "type")]
    pub kind: RuleType,
    #[serde(default = "default_all")]
    pub database: String,
    #[serde(default = "default_all")]
    pub user: String,
    #[serde(default)]
    pub address: Option<String>,
    pub method: AuthMethod,
}

/// The query that looks up the secrets of users that are not in the users file.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AuthQuery {
    pub user: String,
    pub secret_file: PathBuf,
    pub database: String,
    pub sql: String,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AdminConfig {
    pub unix: Option<PathBuf>,
    pub users: Vec<String>,
    pub stats_users: Vec<String>,
    /// More names for the console's database, for tools that expect a particular one.
    pub names: Vec<String>,
}

/// Limits on counts and sizes. Zero means no limit.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Limits {
    pub max_clients: usize,
    pub per_user: usize,
    pub per_database: usize,
    pub per_ip: usize,
    pub preauth_bytes: usize,
    /// The time for a login. In a burst, all logins share their client's CPU, and end together.
    pub preauth_s: f64,
    pub max_message: usize,
    pub buffer: usize,
    pub memory_mb: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_clients: 10_000,
            per_user: 0,
            per_database: 0,
            per_ip: 0,
            preauth_bytes: 10_240,
            preauth_s: 60.0,
            max_message: 1 << 30,
            buffer: 65_536,
            memory_mb: 256,
        }
    }
}

/// Timeouts in seconds. Zero means no limit.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct Timeouts {
    pub hold_for_s: f64,
    pub query_wait_s: f64,
    pub server_connect_s: f64,
    pub server_idle_s: f64,
    pub server_lifetime_s: f64,
    pub client_idle_s: f64,
    pub idle_in_transaction_s: f64,
    pub query_s: f64,
}

impl Timeouts {
    /// The time limit for a login to a server.
    pub fn connect_timeout(&self) -> Duration {
        Duration::from_secs_f64(self.server_connect_s.max(0.1))
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            hold_for_s: 30.0,
            query_wait_s: 120.0,
            server_connect_s: 1.0,
            server_idle_s: 600.0,
            server_lifetime_s: 3600.0,
            client_idle_s: 0.0,
            idle_in_transaction_s: 0.0,
            query_s: 0.0,
        }
    }
}

/// A topology update, with the node names of `Config::nodes`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopologyUpdate {
    /// See `Topology`.
    #[serde(default)]
    pub life: u64,
    pub term: u64,
    pub revision: u64,
    pub primary: Option<String>,
    #[serde(default)]
    pub fenced: bool,
    #[serde(default)]
    pub parting: bool,
    #[serde(default)]
    pub standbys: Vec<StandbyUpdate>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StandbyUpdate {
    pub node: String,
    #[serde(default)]
    pub lag_bytes: u64,
    pub lag_s: f64,
    /// The replayed WAL position in Postgres' notation: `0/3000000`.
    pub replayed: String,
}

impl StandbyUpdate {
    /// Parses `replayed`. An invalid position counts as zero.
    pub fn lsn(&self) -> Lsn {
        let parse = |part: &str| u64::from_str_radix(part, 16).ok();
        let both = self.replayed.split_once('/');
        let value = both.and_then(|(high, low)| Some((parse(high)? << 32) | parse(low)?));
        Lsn(value.unwrap_or(0))
    }
}

impl Config {
    /// The settings of the database that clients know by this name.
    pub fn database(&self, name: &str) -> Option<DatabaseConfig> {
        if self.databases.is_empty() {
            return Some(DatabaseConfig::default());
        }
        let found = self.databases.get(name).or(self.databases.get("*"));
        found.cloned()
    }

    /// The timeouts for a user's clients.
    pub fn timeouts_for(&self, user: &str) -> Timeouts {
        let mut times = self.times.clone();
        if let Some(own) = self.users.get(user) {
            times.client_idle_s = own.client_idle_s.unwrap_or(times.client_idle_s);
            times.idle_in_transaction_s = own.idle_in_transaction_s.unwrap_or(times.idle_in_transaction_s);
            times.query_s = own.query_s.unwrap_or(times.query_s);
        }
        times
    }

    /// How long this user's clients may wait while all servers of their pool are busy.
    pub fn query_wait_s_for(&self, database: &DatabaseConfig, user: &str) -> f64 {
        let own = self.users.get(user).and_then(|user| user.query_wait_s);
        let own = own.or(database.query_wait_s);
        own.unwrap_or(self.times.query_wait_s)
    }

    /// The size and reserve of this user's pool in a database.
    pub fn pool_size_for(&self, database: &DatabaseConfig, user: &str) -> (usize, usize) {
        let own = self.users.get(user);
        let size = own.and_then(|user| user.pool_size);
        let reserve = own.and_then(|user| user.reserve);
        (size.unwrap_or(database.pool_size), reserve.unwrap_or(database.reserve))
    }

    /// The replay mode of this user in a database.
    pub fn replay_mode_for(&self, database: &DatabaseConfig, user: &str) -> ReplayMode {
        let of_user = self.users.get(user).and_then(|user| user.replay);
        of_user.or(database.replay).unwrap_or(self.replay)
    }

    /// The pool mode of this user in a database.
    pub fn pool_mode_for(&self, database: &DatabaseConfig, user: &str) -> PoolMode {
        let of_user = self.users.get(user).and_then(|user| user.pool_mode);
        of_user.or(database.pool_mode).unwrap_or_default()
    }
}

fn default_shards() -> usize {
    1
}

fn default_max_prepared() -> usize {
    200
}

fn default_socket_mode() -> String {
    "0660".to_owned()
}

fn default_all() -> String {
    "all".to_owned()
}
