//! A server ends the session of a client that has something under way.
//!
//! Intuition: `pg_terminate_backend` and a server that is stopped say the same words (57P01).  What the
//! client is to hear differs: that somebody has ended its statement, once and as Postgres says it; or
//! what `hold` says of a lost server.  So the server is asked whether it lets others in: one that is
//! being stopped does not, from before it ends its sessions (`postmaster.c`).
//!
//! Rule: a failover is what the cluster says, and a stopped server what that server says; never what
//! the end of one session looks like.

use std::rc::Rc;

use flightmode_pooler::session::Session;
use flightmode_pooler::topology::NodeId;
use flightmode_wire::report::Report;
use flightmode_wire::server::TxStatus;

use super::{Phase, Relay};
use crate::client_event::Event;
use crate::server::lets_in;

/// A session that was ended, until it is known why.
pub struct Ended {
    /// What the server said.
    farewell: Vec<u8>,
    node: NodeId,
    term: u64,
    only_reads: bool,
    pub(super) in_message: bool,
    was_idle: bool,
}

/// Nobody can have ended a statement for what it does that came so shortly before.
const MOMENT_S: f64 = 0.02;

/// Who has wanted the end of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// A limit of time.
    Own,
    /// The server, or somebody who wanted the end of this session.
    Unclear,
    /// The server.
    Server,
}

fn cause(report: &Report) -> Cause {
    let is_panic = report.field(b'V') == Some(b"PANIC");
    match report.sqlstate() {
        // idle_in_transaction_session_timeout, transaction_timeout
        Some("25P03" | "25P04") if !is_panic => Cause::Own,
        Some("57P01") if !is_panic => Cause::Unclear,
        _ => Cause::Server,
    }
}

impl Relay {
    /// The server says farewell.
    pub(super) fn on_farewell(&mut self, report: &Report) {
        let cause = cause(report);
        let is_calm = self.phase.is_settling() || self.session.flow().is_free();
        let node = self
            .phase
            .held()
            .and_then(|held| self.pool.node_of(held.id));
        let (Some(node), false, false) = (node, is_calm, cause == Cause::Server) else {
            return self.on_server_gone(true);
        };
        let mut farewell = Vec::new();
        report.write_error(&mut farewell);
        let only_reads = self.only_reads();
        let flow = self.session.flow();
        let has_just_come = self.hub.now_s() - self.heard_s < MOMENT_S;
        let was_idle = !flow.is_running() || (flow.status() == TxStatus::Open && has_just_come);
        let Some(in_message) = self.forget_server(true) else {
            return;
        };
        self.phase = Phase::Judging(Box::new(Ended {
            farewell,
            node,
            term: self.hub.topology.borrow().term,
            only_reads,
            in_message,
            was_idle,
        }));
        if cause == Cause::Own {
            return self.on_judged(true);
        }
        let (hub, events) = (Rc::clone(&self.hub), self.events_in.clone());
        let within = hub.config().times.server_connect();
        tokio::task::spawn_local(async move {
            let goes_on = match hub.target_of(node) {
                Some(target) => lets_in(&target, within).await,
                None => false,
            };
            // The client may have left meanwhile.
            let _ = events.send(Event::Judged(goes_on));
        });
    }

    /// Whether the server goes on that has ended the session.
    pub(super) fn on_judged(&mut self, goes_on: bool) {
        if !matches!(self.phase, Phase::Judging(_)) {
            return;
        }
        let Phase::Judging(ended) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return;
        };
        let meaning = if !(goes_on && self.is_still_there(&ended)) {
            Session::on_server_lost
        } else if ended.was_idle {
            // Its connection stays: an error that answers nothing would end some drivers.
            Session::on_ended_idle
        } else {
            return self.is_ended_too(&ended);
        };
        self.on_lost(ended.in_message, ended.only_reads, meaning);
    }

    /// As without a proxy: the client hears it, and its connection ends.
    fn is_ended_too(&mut self, ended: &Ended) {
        let mut ledger = self.hub.ledger.borrow_mut();
        let _ = self.session.on_server_lost(&mut ledger);
        drop(ledger);
        if !ended.in_message {
            self.to_client.extend_from_slice(&ended.farewell);
        }
        self.end();
    }

    /// Whether the cluster has the node where it was.
    fn is_still_there(&self, ended: &Ended) -> bool {
        let topology = self.hub.topology.borrow();
        let serves = topology.serving() == Some(ended.node) || topology.is_standby(ended.node);
        serves && topology.term == ended.term
    }
}
