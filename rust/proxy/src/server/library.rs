//! Logs in with the proxy's library, or without it if the server can't load it.

use flightmode_pooler::replay::receipt::{LibrarySession, WalReport, PREFIX, SESSION, WAL};

use super::{connect_for_pool, Endpoint, LoginIdentity, ServerConn};
use crate::config::{Config, ReplayMode};
use crate::login_refusal::ConnectError;

/// The number is the version of the library's protocol.
const NAME: &[u8] = b"flightmode_1";
const SETTING: &[u8] = b"local_preload_libraries";

/// Logs in for a pool with this replay `mode`.
pub async fn connect_with_library(
    target: &Endpoint,
    identity: &LoginIdentity,
    config: &Config,
    mode: ReplayMode,
) -> Result<ServerConn, ConnectError> {
    let (within, most) = (config.times.connect_timeout(), config.max_prepared);
    if config.server_library {
        match connect_for_pool(target, &add_library(identity, mode), within, most).await {
            Err(failure) if failure.is_load_failure() => tracing::warn!("logging in without the library: {failure}"),
            outcome => return outcome,
        }
    }
    connect_for_pool(target, identity, within, most).await
}

fn add_library(identity: &LoginIdentity, mode: ReplayMode) -> LoginIdentity {
    let others = identity
        .startup
        .iter()
        .filter(|(name, value)| name == SETTING && !value.is_empty());
    let all: Vec<_> = others.map(|(_, value)| &value[..]).chain([NAME]).collect();
    let receipts = if mode == ReplayMode::Off { "off" } else { "on" };
    let mut identity = identity.clone();
    identity.startup.push((SETTING.into(), all.join(&b',')));
    identity.startup.push((b"flightmode.receipts".into(), receipts.into()));
    identity
}

impl ServerConn {
    /// Takes a `ParameterStatus` if it is a report of the library. Returns whether it is.
    pub fn take_report(&mut self, name: &[u8], value: &[u8]) -> bool {
        match (name, &mut self.library) {
            (SESSION, None) => self.library = LibrarySession::parse(value),
            (WAL, Some(library)) => library.wal = WalReport::parse(value).unwrap_or_default(),
            (b"flightmode.state", _) => self.state.on_report(value),
            _ => (),
        }
        name.starts_with(PREFIX)
    }
}
