//! What a client is told when its server is lost, or when it was held too long.
//!
//! Most clients lose nothing when a server dies, they only have to wait.  The others
//! get an accurate error that their driver can act on, and keep their connection.
//!
//! A *standalone* statement runs outside a transaction block.
//!
//! | the client was | then |
//! |---|---|
//! | new, idle or waiting | held |
//! | in a standalone read, no byte of the answer seen | run again, read-only |
//! | in a standalone read, answer partly seen | 08007 (a view may have written), nothing is open |
//! | in a transaction | 40001, failed until its end |
//! | in ROLLBACK, or in COMMIT after nothing but enforced reads | 40001, nothing is open |
//! | in a standalone write, or in COMMIT | 08007, nothing is open |
//! | held longer than the budget | 57P03; 08006 if something had been sent |
//!
//! Rules: never send 08P01, because drivers do not treat it as a lost server.  A statement is
//! rerun, or reported as safe to retry, only if it provably had no effect.  That never holds for a
//! write or COMMIT in flight.

use std::borrow::Cow;

use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::TxStatus;

/// What the client was doing when its server was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ClientActivity {
    /// Logged in or logging in, with nothing sent to a server.
    Between,
    /// A statement outside a transaction that can't have changed anything.
    Read { seen: bool },
    /// A transaction is open, and its end was not sent.
    Transaction,
    /// A statement outside a transaction that may have changed something.
    Write,
    /// COMMIT was sent and its answer did not come.
    Commit,
    /// ROLLBACK was sent, or COMMIT of a transaction that the server kept read-only.
    HarmlessEnd,
}

/// What happens to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LossVerdict {
    /// Wait for a server, without telling the client.
    Hold,
    /// Wait for a server and send the statement once more.
    RunAgain,
    /// Send the client an error, and keep its connection open.
    Tell(ProxyError),
}

/// An error that the proxy generates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProxyError {
    pub sqlstate: &'static str,
    pub message: Cow<'static, str>,
    pub hint: &'static str,
    /// The client's transaction status afterwards, as its next `ReadyForQuery` reports it.
    pub after: TxStatus,
}

impl ProxyError {
    /// The error as it goes to the client.
    pub fn to_report(&self) -> ErrorFields<'_> {
        ErrorFields::new("ERROR", self.sqlstate, &self.message).with_field(b'H', self.hint)
    }
}

/// Applies the table above to a lost server: killed, cut off, fenced, or of an old term.
pub fn on_server_lost(moment: ClientActivity) -> LossVerdict {
    match moment {
        ClientActivity::Between => LossVerdict::Hold,
        ClientActivity::Read { seen: false } => LossVerdict::RunAgain,
        // `Session` overrides this if it knows that nothing was committed.
        ClientActivity::Read { seen: true } => LossVerdict::Tell(partial_result_error()),
        ClientActivity::HarmlessEnd => LossVerdict::Tell(rollback_error(TxStatus::Idle)),
        ClientActivity::Transaction => LossVerdict::Tell(rollback_error(TxStatus::Failed)),
        ClientActivity::Write => LossVerdict::Tell(unknown_outcome_error("the statement")),
        ClientActivity::Commit => LossVerdict::Tell(unknown_outcome_error("COMMIT")),
    }
}

/// The verdict when a running server ends the session of an idle client, because of a timeout or on
/// request.
pub fn on_idle_terminated(moment: ClientActivity) -> LossVerdict {
    match on_server_lost(moment) {
        LossVerdict::Tell(failure) if failure.sqlstate == "40001" => LossVerdict::Tell(ProxyError {
            message: "rolled back: the server ended the session while it was idle in a transaction".into(),
            ..failure
        }),
        verdict => verdict,
    }
}

/// The verdict when `transaction_timeout` ends the session of an idle client. A retry would time
/// out again, so the code is Postgres' own and not 40001.
pub fn on_transaction_timeout(moment: ClientActivity) -> LossVerdict {
    match on_server_lost(moment) {
        LossVerdict::Tell(failure) if failure.sqlstate == "40001" => LossVerdict::Tell(ProxyError {
            sqlstate: "25P04",
            message: "rolled back: the transaction took longer than transaction_timeout".into(),
            hint: "Shorten the transaction, or raise transaction_timeout.",
            ..failure
        }),
        verdict => verdict,
    }
}

/// The verdict when a server in recovery refuses a write (25006). It refuses before it changes
/// anything, so a standalone statement had no effect, and a following COMMIT committed nothing. On
/// a primary, the same code comes from a read-only transaction and is the client's own error.
pub fn on_write_refused(moment: ClientActivity) -> LossVerdict {
    match moment {
        ClientActivity::Write | ClientActivity::Read { seen: false } => LossVerdict::RunAgain,
        ClientActivity::Read { seen: true } | ClientActivity::Commit => {
            LossVerdict::Tell(rollback_error(TxStatus::Idle))
        }
        other => on_server_lost(other),
    }
}

/// The verdict when a statement was rerun read-only and then tried to write. The lost server may
/// have carried out that write.
pub fn on_rerun_wrote(moment: ClientActivity) -> LossVerdict {
    match moment {
        ClientActivity::Read { .. } => on_server_lost(ClientActivity::Write),
        other => on_server_lost(other),
    }
}

/// The verdict when the new primary proves that the commit in flight has not happened.
pub fn on_not_committed(moment: ClientActivity) -> LossVerdict {
    match moment {
        ClientActivity::Write | ClientActivity::Commit => LossVerdict::Tell(rollback_error(TxStatus::Idle)),
        other => on_server_lost(other),
    }
}

/// The verdict when `query_s` is over, and a cancel request has not ended the statement.
pub fn on_overdue(_: ClientActivity) -> LossVerdict {
    LossVerdict::Tell(ProxyError {
        message: "the statement ran longer than query_s, and may still commit: a commit waits for its standby".into(),
        ..unknown_outcome_error("the statement")
    })
}

/// The verdict when the new primary has the commit, and a part of the statement's answer is lost.
/// No code says that, so it gets the one that no driver retries.
pub fn on_committed_unanswered(_: ClientActivity) -> LossVerdict {
    LossVerdict::Tell(ProxyError {
        message: "the statement has committed, but the server was lost before it answered".into(),
        hint: "Do not run it again.",
        ..unknown_outcome_error("the statement")
    })
}

/// The error for a client that was held for its whole budget. `asked` is true if its statement had
/// already been sent to a server once, and was waiting to be rerun.
pub fn hold_timeout_error(asked: bool, held_s: f64) -> ProxyError {
    let message = format!("no primary has accepted writes for {held_s:.0} s");
    ProxyError {
        sqlstate: if asked { "08006" } else { "57P03" },
        message: message.into(),
        hint: "Try again; run `flightmode status` to see what the cluster is waiting for.",
        after: TxStatus::Idle,
    }
}

pub(crate) fn rollback_error(after: TxStatus) -> ProxyError {
    ProxyError {
        sqlstate: "40001",
        message: "rolled back by a failover".into(),
        hint: "It is safe to retry.",
        after,
    }
}

/// The outcome is unknown: a server sends rows before it commits the statement that returns them.
fn partial_result_error() -> ProxyError {
    ProxyError {
        message: "the server was lost in the middle of the answer".into(),
        hint: "Retry if the statement only reads; else first check whether the change was applied.",
        ..unknown_outcome_error("the statement")
    }
}

pub(crate) fn unknown_outcome_error(what: &str) -> ProxyError {
    ProxyError {
        sqlstate: "08007",
        message: format!("the server was lost before it answered {what}: it may or may not have committed").into(),
        hint: "Check if the change was applied before you retry.",
        after: TxStatus::Idle,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOMENTS: [ClientActivity; 7] = [
        ClientActivity::Between,
        ClientActivity::Read { seen: false },
        ClientActivity::Read { seen: true },
        ClientActivity::Transaction,
        ClientActivity::Write,
        ClientActivity::Commit,
        ClientActivity::HarmlessEnd,
    ];

    fn told(verdict: &LossVerdict) -> Option<(&'static str, TxStatus)> {
        match verdict {
            LossVerdict::Tell(failure) => Some((failure.sqlstate, failure.after)),
            LossVerdict::Hold | LossVerdict::RunAgain => None,
        }
    }

    #[test]
    fn who_has_nothing_at_stake_is_held() {
        assert_eq!(on_server_lost(ClientActivity::Between), LossVerdict::Hold);
        assert_eq!(
            on_server_lost(ClientActivity::Read { seen: false }),
            LossVerdict::RunAgain
        );
    }

    #[test]
    fn a_transaction_fails_and_stays_failed_until_its_end() {
        let verdict = on_server_lost(ClientActivity::Transaction);
        assert_eq!(told(&verdict), Some(("40001", TxStatus::Failed)));
    }

    #[test]
    fn what_may_have_committed_is_never_called_safe() {
        for moment in [ClientActivity::Write, ClientActivity::Commit] {
            assert_eq!(told(&on_server_lost(moment)), Some(("08007", TxStatus::Idle)));
        }
    }

    #[test]
    fn pitfall_52_a_refused_write_of_its_own_runs_again_and_one_in_a_transaction_does_not() {
        assert_eq!(on_write_refused(ClientActivity::Write), LossVerdict::RunAgain);
        let verdict = on_write_refused(ClientActivity::Transaction);
        assert_eq!(told(&verdict), Some(("40001", TxStatus::Failed)));
        let verdict = on_write_refused(ClientActivity::Commit);
        assert_eq!(told(&verdict), Some(("40001", TxStatus::Idle)));
    }

    #[test]
    fn pitfall_53_no_part_of_a_transaction_ever_runs_again_by_itself() {
        for moment in [ClientActivity::Transaction, ClientActivity::Commit] {
            assert_ne!(on_server_lost(moment), LossVerdict::RunAgain);
            assert_ne!(on_write_refused(moment), LossVerdict::RunAgain);
        }
    }

    #[test]
    fn pitfall_54_no_fault_of_a_server_is_called_a_protocol_violation() {
        let lost = MOMENTS.map(on_server_lost);
        let refused = MOMENTS.map(on_write_refused);
        for (code, _) in lost.iter().chain(&refused).filter_map(told) {
            assert!(["40001", "08007"].contains(&code), "{code}");
        }
        assert_eq!(hold_timeout_error(false, 30.0).sqlstate, "57P03");
        assert_eq!(hold_timeout_error(true, 30.0).sqlstate, "08006");
    }

    #[test]
    fn an_error_of_ours_never_ends_the_session() {
        let failure = hold_timeout_error(false, 30.4);
        let report = failure.to_report();
        assert!(!report.is_fatal());
        assert_eq!(report.sqlstate(), Some("57P03"));
        let message = report.field(b'M').unwrap();
        assert_eq!(message, b"no primary has accepted writes for 30 s");
    }
}
