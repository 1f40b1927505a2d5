//! Records a shard's outages, held clients and refused logins.

use std::rc::Rc;

use flightmode_pooler::topology::NodeId;
use flightmode_wire::error_fields::ErrorFields;
use tokio::io::AsyncWriteExt;

use super::{ServerPool, ShardState};
use crate::client_event::ClientEvent;
use crate::events::ProxyEvent;
use crate::login::{ClientKind, LoginAttempt};
use crate::login_refusal::ConnectError;
use crate::net::stream::Stream;

impl ServerPool {
    /// Passes a permanent login error to the waiting clients. Those still logging in are refused,
    /// and admitted ones are held. Only the primary's error counts, because a standby may not have
    /// replayed a new role or database yet.
    pub fn deny_logins(&self, shard: &ShardState, node: NodeId, failure: &ConnectError) {
        let is_primarys = shard.topology.borrow().writable_node() == Some(node);
        let Some((sqlstate, message)) = failure.permanent_error().filter(|_| is_primarys) else {
            return;
        };
        for events in self.waiting.borrow().values() {
            let (sqlstate, message) = (sqlstate.to_owned(), message.to_owned());
            let _ = events.send(ClientEvent::Denied(sqlstate, message));
        }
    }
}

impl ShardState {
    /// Updates the outage times after the primary has appeared, gone, or begun to stop.
    pub fn on_primary_changed(&self) {
        let serving = self.topology.borrow().serving_primary();
        self.serving
            .send_if_modified(|known| std::mem::replace(known, serving) != serving);
        let (now_s, is_there) = (self.now_s(), self.topology.borrow().writable_node().is_some());
        match (self.no_primary_since_s.get(), is_there) {
            (Some(_), true) => {
                self.no_primary_since_s.set(None);
                self.no_primary_until_s.set(now_s);
            }
            (None, false) => self.no_primary_since_s.set(Some(now_s)),
            _ => (),
        }
    }

    /// Counts a client's wait as a hold, if there was no primary for part of it.
    pub fn record_hold(&self, waited_s: f64, served: bool) {
        let began_s = self.now_s() - waited_s;
        let held = self.no_primary_since_s.get().is_some() || self.no_primary_until_s.get() > began_s;
        if held {
            let mut holds = self.holds.borrow_mut();
            *(if served { &mut holds.resumed } else { &mut holds.expired }) += 1;
            holds.longest_s = holds.longest_s.max(waited_s);
            holds.pauses.record_wait(began_s, waited_s);
        }
    }

    /// Holds all writers until the next topology update, because the supposed primary is in
    /// recovery.
    pub fn on_primary_in_recovery(self: &Rc<Self>, node: NodeId) {
        let term = self.topology.borrow().term;
        if !self.topology.borrow_mut().mark_primary_unusable(term) {
            return;
        }
        self.on_primary_changed();
        for pool in self.all_pools() {
            pool.machine.borrow_mut().mark_primary_unusable(term);
        }
        self.report_in_recovery(node);
    }

    /// Reports that the supposed primary is in recovery, once for each term and node.
    pub fn report_in_recovery(&self, node: NodeId) {
        let term = self.topology.borrow().term;
        if self.told_in_recovery.replace(Some((term, node))) == Some((term, node)) {
            return;
        }
        let node = self.node_name(node);
        tracing::warn!(node, term, "the expected primary is in recovery: writers are held");
        self.sink.send(ProxyEvent::FoundInRecovery { node, term });
    }

    /// Counts and reports a refused login.
    pub fn on_login_refused(&self, caller: &LoginAttempt, sqlstate: &str, reason: &str) {
        let client = caller.address.as_str();
        // The launcher logs these events, with a rate limit.
        tracing::debug!(client, sqlstate, "refused: {reason}");
        let mut logins = self.logins.borrow_mut();
        *logins.refused.entry(sqlstate.to_owned()).or_default() += 1;
        if caller.kind != ClientKind::Stranger {
            let (by_hand, now_s) = (caller.kind == ClientKind::Person, self.now_s());
            logins.failed.record(sqlstate, reason.as_bytes(), by_hand, now_s);
        }
        self.sink.send(ProxyEvent::LoginRefused {
            client: client.to_owned(),
            sqlstate: sqlstate.to_owned(),
            reason: reason.to_owned(),
        });
    }
}

/// Sends the client the reason for its refusal, and closes the connection.
pub async fn refuse_client(
    mut stream: Stream,
    shard: &Rc<ShardState>,
    sqlstate: &str,
    message: &str,
    who: &LoginAttempt,
) {
    shard.on_login_refused(who, sqlstate, message);
    let mut bytes = Vec::new();
    ErrorFields::new("FATAL", sqlstate, message).write_error(&mut bytes);
    // The client may already have disconnected.
    let _ = stream.write_all(&bytes).await;
    let _ = stream.shutdown().await;
}
