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
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::TxStatus;

use super::{Phase, Relay, replay};
use crate::client_event::ClientEvent;
use crate::recovery::InterruptedUnit;
use crate::server::accepts_logins;

/// A session that the server has ended, while the reason is unknown.
pub struct TerminatedSession {
    /// The server's FATAL error.
    farewell: Vec<u8>,
    node: NodeId,
    term: u64,
    only_reads: bool,
    pub(super) in_message: bool,
    was_idle: bool,
    cause: TerminationCause,
    /// Its unit, if that can be recovered after a shutdown.
    unit: Option<Box<InterruptedUnit>>,
}

/// A statement this recent can't be the reason why somebody ended the session.
const MOMENT_S: f64 = 0.02;

/// Why a session was ended, according to its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TerminationCause {
    /// `idle_in_transaction_session_timeout`.
    IdleTimeout,
    /// `transaction_timeout`.
    TransactionTimeout,
    /// A shutdown, or `pg_terminate_backend`.
    Unclear,
    /// A failure of the server.
    Server,
}

fn is_panic(report: &ErrorFields) -> bool {
    report.field(b'V') == Some(b"PANIC")
}

fn classify_cause(report: &ErrorFields) -> TerminationCause {
    let is_panic = is_panic(report);
    match report.sqlstate() {
        Some("25P03") if !is_panic => TerminationCause::IdleTimeout,
        Some("25P04") if !is_panic => TerminationCause::TransactionTimeout,
        Some("57P01") if !is_panic => TerminationCause::Unclear,
        _ => TerminationCause::Server,
    }
}

impl Relay {
    /// Handles a FATAL error from the server.
    pub(super) fn on_fatal_error(&mut self, report: &ErrorFields) {
        if is_panic(report) {
            self.pool.suspect_crash(&self.shard);
        }
        let cause = classify_cause(report);
        let is_calm = self.phase.is_in_setup() || self.session.replies().can_release_server();
        let node = self.phase.server().and_then(|held| self.pool.node_of(held.id));
        let (Some(node), false, false) = (node, is_calm, cause == TerminationCause::Server) else {
            return replay::on_server_died(self, true);
        };
        let mut farewell = Vec::new();
        report.write_error(&mut farewell);
        let only_reads = self.is_read_only_rerun();
        let replies = self.session.replies();
        let has_just_come = self.shard.now_s() - self.heard_s < MOMENT_S;
        let was_idle = if cause == TerminationCause::TransactionTimeout {
            // Every other client gets the server's own error, so that it too sees this code.
            let is_pinned = self.session.pins().next().is_some();
            replies.is_idle() && !is_pinned
        } else {
            !replies.is_running() || (replies.tx_status() == TxStatus::Open && has_just_come)
        };
        let unit = (cause == TerminationCause::Unclear)
            .then(|| replay::take_interrupted_unit(self, true))
            .flatten();
        let in_message = self.discard_server(true).unwrap_or(false);
        self.phase = Phase::ServerEnded(Box::new(TerminatedSession {
            farewell,
            node,
            term: self.shard.topology.borrow().term,
            only_reads,
            in_message,
            was_idle,
            cause,
            unit,
        }));
        if cause != TerminationCause::Unclear {
            return self.on_server_checked(true);
        }
        let (shard, events) = (Rc::clone(&self.shard), self.events_in.clone());
        let within = shard.config().times.connect_timeout();
        crate::task::spawn_local(async move {
            let goes_on = match shard.node_endpoint(node) {
                Some(target) => accepts_logins(&target, within).await,
                None => false,
            };
            // The client may have left meanwhile.
            let _ = events.send(ClientEvent::Judged(goes_on));
        });
    }

    /// Continues once it is known whether the server is still running (`try_leave_aborted`).
    pub(super) fn on_server_checked(&mut self, goes_on: bool) {
        if !matches!(self.phase, Phase::ServerEnded(_)) {
            return;
        }
        let Phase::ServerEnded(mut ended) = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return;
        };
        let is_gone = !(goes_on && self.is_node_serving(&ended));
        if let Some(unit) = ended.unit.take().filter(|_| is_gone) {
            return replay::spawn_recovery(self, unit);
        }
        self.forget_in_flight();
        let meaning = if is_gone {
            Session::on_server_lost
        } else if ended.was_idle && ended.cause == TerminationCause::TransactionTimeout {
            Session::on_transaction_timeout
        } else if ended.was_idle {
            // Keep the client's connection. Some drivers can't handle an error that answers no
            // request.
            Session::on_idle_terminated
        } else {
            return self.forward_fatal(&ended);
        };
        self.apply_loss_action(ended.in_message, ended.only_reads, meaning);
    }

    /// Forwards the FATAL error and disconnects the client, as without a proxy.
    fn forward_fatal(&mut self, ended: &TerminatedSession) {
        let mut budget = self.shard.budget.borrow_mut();
        let _ = self.session.on_server_lost(&mut budget);
        drop(budget);
        if !ended.in_message {
            self.send_own_answer(&ended.farewell);
        }
        self.end_session();
    }

    /// Whether the node still serves in the same term, according to the topology.
    fn is_node_serving(&self, ended: &TerminatedSession) -> bool {
        let topology = self.shard.topology.borrow();
        let serves = topology.serving_primary() == Some(ended.node) || topology.is_standby(ended.node);
        serves && topology.term == ended.term
    }
}
