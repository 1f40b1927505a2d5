//! Test helpers: a shard without servers, and a user for it.

use std::rc::Rc;

use flightmode_wire::scram::Credential;

use super::{PoolKey, ShardState};
use crate::commands::Shards;
use crate::loaded_config::LoadedConfig;

pub fn test_pool_key() -> PoolKey {
    PoolKey {
        database: "app".to_owned(),
        user: "ada".to_owned(),
    }
}

pub fn test_password(word: &str) -> Credential {
    Credential::Password(word.as_bytes().to_vec().into())
}

pub fn test_shard(fresh: &LoadedConfig) -> Rc<ShardState> {
    let (inbox, _) = tokio::sync::mpsc::unbounded_channel();
    let (sink, _) = crate::events::channel();
    ShardState::new(fresh, Shards::new(vec![inbox]), sink)
}

/// Whether the pool of `test_pool_key()` logs in with this password.
pub fn logs_in_with(shard: &Rc<ShardState>, word: &str) -> bool {
    let pools = shard.pools.borrow();
    let identity = pools[&test_pool_key()].identity.borrow();
    identity.credential == Some(test_password(word))
}
