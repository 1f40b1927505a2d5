//! Chooses the credential for a pool's servers: a password from the proxy's files, or the keys from
//! a client's login.
//!
//! Rules
//! - The files have priority, because a client may have logged in before the password changed.
//! - A client from a takeover may have an even older credential. It is used only if the pool has
//!   none, or none that the server accepts.
//! - If the files have no password, only a new client login can supply a changed one.

use flightmode_pooler::pool::admin::ServerInfo;
use flightmode_pooler::topology::NodeId;
use flightmode_wire::scram::Credential;

use super::{PoolKey, ServerPool, ShardState};
use crate::client_event::ClientEvent;
use crate::config::DatabaseConfig;
use crate::login_refusal::ConnectError;

/// How long to wait for another client to log in with the new password.
const OUTDATED_FOR_S: f64 = 1.0;

impl ShardState {
    /// The pool's password from the proxy's files. `None` if they have none that a server login can
    /// use.
    pub fn configured_password(&self, key: &PoolKey, database: &DatabaseConfig) -> Option<Credential> {
        let auth = self.authenticator()?;
        match &database.user {
            Some(user) if *user == key.user => {
                let is_named = self.config().databases.contains_key(&key.database);
                let name = if is_named { &key.database } else { "*" };
                auth.secrets.get(name).cloned()
            }
            // A reload has changed the database's fixed user, so the files have no secret for this
            // pool.
            Some(_) => None,
            None => auth.users.get(key.user.as_bytes())?.credential(),
        }
    }

    /// Whether the pool has a credential that the primary has not refused.
    pub fn can_log_in(&self, key: &PoolKey) -> bool {
        let pools = self.pools.borrow();
        pools
            .get(key)
            .is_some_and(|pool| pool.identity.borrow().credential.is_some() && pool.outdated_since_s.get().is_none())
    }
}

impl ServerPool {
    /// Sets the credential for new server logins.
    pub fn set_credential(&self, credential: Option<Credential>) {
        self.identity.borrow_mut().credential = credential;
        self.outdated_since_s.set(None);
    }

    /// Handles a failed server login. If the primary refuses a client's credential, and the pool
    /// has no server left there, the waiting clients are told to log in again.
    pub fn on_login_refused(&self, shard: &ShardState, node: NodeId, failure: &ConnectError) {
        let is_primarys = shard.topology.borrow().writable_node() == Some(node);
        let is_wrong = matches!(failure.permanent_error(), Some(("28P01", _)));
        if !is_primarys || !is_wrong || !self.uses_client_keys(shard) {
            return;
        }
        let now_s = shard.now_s();
        let since_s = self.outdated_since_s.get().unwrap_or(now_s);
        self.outdated_since_s.set(Some(since_s));
        let seen = self.machine.borrow().list_servers();
        let serves = |server: &ServerInfo| server.node == node && !server.connecting;
        if now_s < since_s + OUTDATED_FOR_S || seen.iter().any(serves) {
            return;
        }
        for events in self.waiting.borrow().values() {
            let _ = events.send(ClientEvent::Leave {
                sqlstate: "57P01",
                words: "the server no longer accepts the password of this login: log in again",
                at_once: true,
            });
        }
    }

    fn uses_client_keys(&self, shard: &ShardState) -> bool {
        let database = shard.config().database(&self.key.database);
        let listed = database.and_then(|database| shard.configured_password(&self.key, &database));
        self.identity.borrow().credential.is_some() && listed.is_none()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::super::testing::{logs_in_with, test_password, test_pool_key, test_shard};
    use crate::config::Config;
    use crate::loaded_config::LoadedConfig;

    fn on_a_shard(test: impl FnOnce()) {
        let runtime = crate::build_runtime().expect("a runtime");
        runtime.block_on(async { test() });
    }

    /// Loads a configuration with a temporary users file.
    fn listing(word: &str) -> LoadedConfig {
        let name = format!("fm-proof-{}-{word}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::write(&path, format!("\"ada\" \"{word}\"\n")).expect("a list");
        let mode = std::fs::Permissions::from_mode(0o600);
        std::fs::set_permissions(&path, mode).expect("its mode");
        let text = format!(
            r#"{{"listen":[],"nodes":{{}},"auth":{{"users_file":"{}"}}}}"#,
            path.display()
        );
        let config: Config = serde_json::from_str(&text).expect("settings");
        let fresh = LoadedConfig::load(&config, [0; 32]).expect("a list as it must be");
        std::fs::remove_file(path).expect("it was there");
        fresh
    }

    #[test]
    fn a_password_that_was_changed_in_the_list_is_taken_by_pools_that_are_there() {
        on_a_shard(|| {
            let shard = test_shard(&listing("old"));
            shard.get_or_create_pool(&test_pool_key(), Some(test_password("old")));
            shard.reload(&listing("new"));
            assert!(logs_in_with(&shard, "new"));
            // This client began its login before the file was reloaded.
            shard.get_or_create_pool(&test_pool_key(), Some(test_password("old")));
            assert!(logs_in_with(&shard, "new"));
        });
    }
}
