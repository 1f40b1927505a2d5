//! Gives a pool's servers the library where `library_health` allows it, and replaces the others.

use std::rc::Rc;

use flightmode_pooler::topology::NodeId;

use super::{ServerPool, ShardState};
use crate::login_refusal::ConnectError;
use crate::server::library::add_library;
use crate::server::{Endpoint, LoginIdentity, ServerConn, connect_for_pool};

impl ShardState {
    fn uses_library(&self) -> bool {
        self.config.borrow().server_library && !self.shards.library.with(|health| health.is_paused())
    }

    fn on_library_login(&self, node: NodeId, failure: Option<&str>) {
        let node = self.node_name(node);
        match (
            self.shards.library.with(|health| health.on_login(&node, failure)),
            failure,
        ) {
            (true, Some(why)) => tracing::warn!(node, "serving without the server library: {why}"),
            (true, None) => tracing::info!(node, "the server library loads again"),
            (false, _) => (),
        }
    }
}

impl ServerPool {
    /// Logs in with the library, or without it if the proxy leaves it out or the node can't load it.
    pub(super) async fn log_in(
        self: &Rc<Self>,
        shard: &Rc<ShardState>,
        node: NodeId,
        target: &Endpoint,
        identity: &LoginIdentity,
    ) -> Result<ServerConn, ConnectError> {
        let config = shard.config();
        let (within, most) = (config.times.connect_timeout(), config.max_prepared);
        // The watch comes first, because the library may crash while it loads.
        self.open_watch(shard, node, target).await?;
        if !shard.uses_library() {
            return connect_for_pool(target, identity, within, most).await;
        }
        match connect_for_pool(target, &add_library(identity, self.replay.mode.get()), within, most).await {
            Ok(server) => {
                shard.on_library_login(node, server.library.is_none().then_some("the library does not answer"));
                Ok(server)
            }
            Err(failure) if failure.is_load_failure() => {
                // If this fails too, another library is to blame.
                let server = connect_for_pool(target, identity, within, most).await?;
                shard.on_library_login(node, Some(&failure.to_string()));
                Ok(server)
            }
            Err(failure) => {
                if failure.is_hangup() {
                    self.suspect_crash(shard);
                } else if failure.exceeded_limit().is_some() {
                    shard.yield_watch(node);
                }
                Err(failure)
            }
        }
    }

    /// Whether the pool has a server on this node whose `has_library` passes the test.
    pub(super) fn has_server(&self, node: NodeId, test: impl Fn(Option<bool>) -> bool) -> bool {
        let servers = self.servers.borrow();
        servers.values().any(|slot| slot.node == node && test(slot.has_library))
    }

    /// Retires the servers that lack a library which loads, or have one which is left out.
    pub(super) fn retire_mismatched_servers(self: &Rc<Self>, shard: &Rc<ShardState>) {
        let is_used = shard.uses_library();
        let fails_on = |node| {
            shard
                .shards
                .library
                .with(|health| health.fails_on(&shard.node_name(node)))
        };
        let mismatched: Vec<_> = (self.servers.borrow().iter())
            .filter(|(_, slot)| slot.has_library == Some(!is_used))
            .filter(|(_, slot)| !(is_used && fails_on(slot.node)))
            .map(|(id, _)| *id)
            .collect();
        for id in mismatched {
            let acts = self.machine.borrow_mut().retire_server(id, shard.now_s());
            self.apply_actions(shard, acts);
        }
    }

    /// Tries the library again where it has failed. The pool itself may need no login for hours.
    pub(super) fn retry_library(self: &Rc<Self>, shard: &Rc<ShardState>) {
        let machine = self.machine.borrow();
        if !shard.uses_library() || machine.is_paused() || machine.is_login_denied() {
            return;
        }
        for (&node, target) in &*shard.targets.borrow() {
            if (shard.shards.library).with(|health| health.claim_retry(&shard.node_name(node))) {
                let (pool, shard, target) = (Rc::clone(self), Rc::clone(shard), target.clone());
                let identity = self.identity.borrow().clone();
                crate::task::spawn_local(async move {
                    if let Err(failure) = pool.log_in(&shard, node, &target, &identity).await {
                        tracing::debug!("could not try the server library again: {failure}");
                    }
                });
            }
        }
    }
}
