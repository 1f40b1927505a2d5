//! Finds out why a server has ended a session that had work in progress.
//!
//! `pg_terminate_backend` and a shutdown send the same error (57P01), but the client needs
//! different answers. After the first it gets Postgres' own error, and nothing is rerun. After a
//! shutdown, the table in `hold` applies. So the proxy tests whether the server still accepts
//! logins: in a shutdown, it refuses them before it ends its sessions (`postmaster.c`).
//!
//! Rule: never infer a failover or shutdown from the end of one session. Only the cluster reports a
//! failover, and only the server itself a shutdown.

use std::rc::Rc;

use flightmode_pooler::session::Session;
use flightmode_pooler::topology::NodeId;
use flightmode_wire::report::Report;
use flightmode_wire::server::TxStatus;

use super::{replay, Phase, Relay};
use crate::client_event::Event;
use crate::recovery::Interrupted;
use crate::server::lets_in;

/// A session that the server has ended, while the reason is unknown.
pub struct Ended {
    /// The server's FATAL error.
    farewell: Vec<u8>,
    node: NodeId,
    term: u64,
    only_reads: bool,
    pub(super) in_message: bool,
    was_idle: bool,
    cause: Cause,
    /// Its unit, if that can be recovered after a shutdown.
    unit: Option<Box<Interrupted>>,
}

/// A statement this recent can't be the reason why somebody ended the session.
const MOMENT_S: f64 = 0.02;

/// Why a session was ended, according to its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// `idle_in_transaction_session_timeout`.
    IdleTimeout,
    /// `transaction_timeout`.
    TransactionTimeout,
    /// A shutdown, or `pg_terminate_backend`.
    Unclear,
    /// A failure of the server.
    Server,
}

fn cause(report: &Report) -> Cause {
    let is_panic = report.field(b'V') == Some(b"PANIC");
    match report.sqlstate() {
        Some("25P03") if !is_panic => Cause::IdleTimeout,
        Some("25P04") if !is_panic => Cause::TransactionTimeout,
        Some("57P01") if !is_panic => Cause::Unclear,
        _ => Cause::Server,
    }
}

impl Relay {
    /// Handles a FATAL error from the server.
    pub(super) fn on_farewell(&mut self, report: &Report) {
        let cause = cause(report);
        let is_calm = self.phase.is_settling() || self.session.flow().is_free();
        let node = self
            .phase
            .held()
            .and_then(|held| self.pool.node_of(held.id));
        let (Some(node), false, false) = (node, is_calm, cause == Cause::Server) else {
            return replay::on_server_died(self, true);
        };
        let mut farewell = Vec::new();
        report.write_error(&mut farewell);
        let only_reads = self.only_reads();
        let flow = self.session.flow();
        let has_just_come = self.hub.now_s() - self.heard_s < MOMENT_S;
        let was_idle = if cause == Cause::TransactionTimeout {
            // Every other client gets the server's own error, so that it too sees this code.
            let is_pinned = self.session.pins().next().is_some();
            flow.is_at_rest() && !is_pinned
        } else {
            !flow.is_running() || (flow.status() == TxStatus::Open && has_just_come)
        };
        let unit = (cause == Cause::Unclear)
            .then(|| replay::interrupted(self, true))
            .flatten();
        let in_message = self.forget_server(true).unwrap_or(false);
        self.phase = Phase::ServerEnded(Box::new(Ended {
            farewell,
            node,
            term: self.hub.topology.borrow().term,
            only_reads,
            in_message,
            was_idle,
            cause,
            unit,
        }));
        if cause != Cause::Unclear {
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

    /// Continues once it is known whether the server is still running (`goes_on`).
    pub(super) fn on_judged(&mut self, goes_on: bool) {
        if !matches!(self.phase, Phase::ServerEnded(_)) {
            return;
        }
        let Phase::ServerEnded(mut ended) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return;
        };
        let is_gone = !(goes_on && self.is_still_there(&ended));
        if let Some(unit) = ended.unit.take().filter(|_| is_gone) {
            return replay::recover(self, unit);
        }
        self.forget_in_flight();
        let meaning = if is_gone {
            Session::on_server_lost
        } else if ended.was_idle && ended.cause == Cause::TransactionTimeout {
            Session::on_timed_out
        } else if ended.was_idle {
            // Keep the client's connection. Some drivers can't handle an error that answers no
            // request.
            Session::on_ended_idle
        } else {
            return self.is_ended_too(&ended);
        };
        self.on_lost(ended.in_message, ended.only_reads, meaning);
    }

    /// Forwards the FATAL error and disconnects the client, as without a proxy.
    fn is_ended_too(&mut self, ended: &Ended) {
        let mut ledger = self.hub.ledger.borrow_mut();
        let _ = self.session.on_server_lost(&mut ledger);
        drop(ledger);
        if !ended.in_message {
            self.answer(&ended.farewell);
        }
        self.end();
    }

    /// Whether the node still serves in the same term, according to the topology.
    fn is_still_there(&self, ended: &Ended) -> bool {
        let topology = self.hub.topology.borrow();
        let serves = topology.serving() == Some(ended.node) || topology.is_standby(ended.node);
        serves && topology.term == ended.term
    }
}
