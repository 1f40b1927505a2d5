//! Test helpers: a shard without servers, and a user for it.

use std::rc::Rc;

use flightmode_wire::scram::Credential;

use super::{Hub, PoolKey};
use crate::commands::Shards;
use crate::loaded_config::Fresh;

pub fn key() -> PoolKey {
    PoolKey {
        database: "app".to_owned(),
        user: "ada".to_owned(),
    }
}

pub fn password(word: &str) -> Credential {
    Credential::Password(word.as_bytes().to_vec().into())
}

pub fn shard(fresh: &Fresh) -> Rc<Hub> {
    let (inbox, _) = tokio::sync::mpsc::unbounded_channel();
    let (sink, _) = crate::events::channel();
    Hub::new(fresh, Shards::new(vec![inbox]), sink)
}

/// Whether the pool of `key()` logs in with this password.
pub fn logs_in_with(hub: &Rc<Hub>, word: &str) -> bool {
    let pools = hub.pools.borrow();
    let identity = pools[&key()].identity.borrow();
    identity.credential == Some(password(word))
}
