//! Proves the way to the primary: a new login as a pool would make it, and one statement.
//!
//! It uses no pool. A pool's open servers would hide a wrong password or a changed `pg_hba.conf`
//! until customers need more servers. And so it is in no statistics, and delays no client.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::login_refusal::ConnectError;
use crate::server::{self, Endpoint, LoginIdentity, ServerConn};
use crate::shard_state::{PoolKey, ShardState};

/// Whose way to try, under the names that a client gives.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProbeLogin {
    pub database: String,
    pub user: String,
}

/// The result of a probe.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub enum ProbeResult {
    Passed,
    /// The proxy is paused, stops, or hands its clients over.
    Skipped,
    /// The primary is unknown, or does not answer.
    Unreachable {
        why: String,
    },
    /// The primary has answered with an error.
    Refused {
        sqlstate: String,
        why: String,
        /// The password is from the proxy's files, and not from a client's earlier login.
        listed: bool,
    },
}

/// A probe that is ready to run, on any thread.
pub struct Probe(Result<ProbeTarget, ProbeResult>);

struct ProbeTarget {
    node: String,
    target: Endpoint,
    /// `None`: connect, but do not log in.
    identity: Option<LoginIdentity>,
    listed: bool,
}

impl Probe {
    /// Prepares a probe with what this shard knows.
    pub(crate) fn prepare(shard: &Rc<ShardState>, login: Option<&ProbeLogin>) -> Self {
        Self(find_target(shard, login))
    }

    /// Chooses among the shards' probes. Perhaps only one shard has seen a client's credential.
    pub(crate) fn choose_best(all: Vec<Self>) -> Self {
        let has_credential = |probe: &Self| {
            let identity = probe.0.as_ref().ok().and_then(|way| way.identity.as_ref());
            identity.is_some_and(|identity| identity.credential.is_some())
        };
        let best = all.into_iter().max_by_key(has_credential);
        best.unwrap_or(Self(Err(ProbeResult::Skipped)))
    }

    /// Runs the probe. Blocks the thread for up to `within`.
    pub fn run(self, within: Duration) -> ProbeResult {
        let way = match self.0 {
            Ok(way) => way,
            Err(probed) => return probed,
        };
        let (node, listed) = (&way.node, way.listed);
        match way.run_blocking(within) {
            Ok(()) => ProbeResult::Passed,
            Err(ConnectError::Refused { sqlstate, message, .. }) => ProbeResult::Refused {
                sqlstate,
                why: format!("{node} says: {message}"),
                listed,
            },
            Err(wrong) => ProbeResult::Unreachable {
                why: format!("{node}, port {}: {wrong}", way.target.port),
            },
        }
    }
}

fn find_target(shard: &ShardState, login: Option<&ProbeLogin>) -> Result<ProbeTarget, ProbeResult> {
    if shard.draining.get() || shard.moving.is_active() || !shard.paused.borrow().is_empty() {
        return Err(ProbeResult::Skipped);
    }
    let node = shard.topology.borrow().writable_node();
    let Some((node, target)) = node.and_then(|node| Some((node, shard.node_endpoint(node)?))) else {
        let why = "it knows of no primary that accepts writes".to_owned();
        return Err(ProbeResult::Unreachable { why });
    };
    let found = login.and_then(|login| find_identity(shard, login));
    Ok(ProbeTarget {
        node: shard.node_name(node),
        // A probe's timeouts must not change those of the pools.
        target: Endpoint {
            patience: Arc::default(),
            ..target
        },
        listed: found.as_ref().is_some_and(|(_, listed)| *listed),
        identity: found.map(|(identity, _)| identity),
    })
}

/// The identity of this login's pool, and whether its password is from the proxy's files. `None` if
/// the database is not served.
fn find_identity(shard: &ShardState, login: &ProbeLogin) -> Option<(LoginIdentity, bool)> {
    let database = shard.config().database(&login.database)?;
    let key = PoolKey {
        database: login.database.clone(),
        user: database.user.as_ref().unwrap_or(&login.user).clone(),
    };
    let listed = shard.configured_password(&key, &database);
    let is_listed = listed.is_some();
    let of_pool = || {
        let pool = Rc::clone(shard.pools.borrow().get(&key)?);
        let identity = pool.identity.borrow();
        identity.credential.clone()
    };
    let name = ("application_name".to_owned(), "flightmode probe".to_owned());
    let settings = database.settings.into_iter().chain([name]);
    let identity = LoginIdentity {
        credential: listed.or_else(of_pool),
        user: key.user.into_bytes(),
        database: database.dbname.unwrap_or(key.database).into_bytes(),
        startup: settings
            .map(|(name, value)| (name.into_bytes(), value.into_bytes()))
            .collect(),
    };
    Some((identity, is_listed))
}

impl ProbeTarget {
    fn run_blocking(&self, within: Duration) -> Result<(), ConnectError> {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let done = runtime.block_on(async { tokio::time::timeout(within, self.log_in_and_query(within)).await });
        // Do not wait for a name lookup that hangs.
        runtime.shutdown_background();
        done.unwrap_or(Err(ConnectError::Timeout))
    }

    async fn log_in_and_query(&self, within: Duration) -> Result<(), ConnectError> {
        let Some(identity) = &self.identity else {
            return Ok(server::open_stream(&self.target).await?.shutdown().await?);
        };
        let mut server = server::connect(&self.target, identity, within, 0).await?;
        let mut bytes = Vec::new();
        FromClient::Query(b"SELECT 1").write(&mut bytes);
        FromClient::Terminate.write(&mut bytes);
        server.stream.write_all(&bytes).await?;
        server.stream.flush().await?;
        read_answer(&mut server).await
    }
}

/// Reads up to the end of the answer, or to its first error.
async fn read_answer(server: &mut ServerConn) -> Result<(), ConnectError> {
    let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
    loop {
        let frame = rules.peek_header(&server.unread);
        match frame.map_err(|wrong| server::protocol_error(&wrong))? {
            Some(frame) if frame.tag == b'Z' => return Ok(()),
            Some(frame) if server.unread.len() >= frame.len => {
                let message = server.unread.split_to(frame.len);
                if frame.tag == b'E' {
                    let report = ErrorFields::read(&message[HEADER..]);
                    let report = report.map_err(|wrong| server::protocol_error(&wrong))?;
                    return Err(ConnectError::from_error_response(&report));
                }
            }
            _ if server.stream.read_buf(&mut server.unread).await? == 0 => {
                return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
            }
            _ => (),
        }
    }
}
