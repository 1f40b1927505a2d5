//! Answers a client whose transaction a failover has aborted.
//!
//! The server and the transaction are gone, but the client does not know that yet, or has not ended
//! the transaction. Every driver knows how to leave Postgres' "failed transaction" state, so the
//! proxy emulates that state without a server.
//!
//! Rules
//! - The first statement gets the error from the table in `hold`. Later ones get 25P02.
//! - ROLLBACK or COMMIT ends the state. COMMIT gets the tag `ROLLBACK` if the client already has
//!   the error, and otherwise the error itself: a driver that ignores tags would assume success.
//! - Nothing else ends the state. Nothing goes to a server, except a query that has more statements
//!   after its ROLLBACK.
//! - A group outside a transaction enters this state too, if the client had received all its
//!   replies (after a Flush) when the server was lost. Its next message gets the error, and its
//!   Sync ends the state.
//!
//! Source: `postgres.c`, `exec_simple_query`, `IsTransactionExitStmt`.

use std::collections::HashMap;

use flightmode_wire::client::{FromClient, StatementOrPortal};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};

use crate::hold::ProxyError;
use crate::statement::{Statement, StatementKind, classify_statements};

/// How a statement leaves a failed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitCommand {
    Commit,
    Rollback,
}

/// The emulated failed transaction.
#[derive(Debug)]
pub struct AbortedTransaction {
    /// The error that the client has not received yet.
    unsent_error: Option<ProxyError>,
    /// The error for a transaction that had failed before. Only a ROLLBACK TO gets it.
    pub for_savepoint: Option<ProxyError>,
    /// The prepared statements and portals that end the transaction, by name.
    statements: HashMap<Vec<u8>, ExitCommand>,
    portals: HashMap<Vec<u8>, ExitCommand>,
    skipping: bool,
    over: bool,
    /// This is the rest of a group outside a transaction. It ends with the first `ReadyForQuery`.
    is_group: bool,
}

impl AbortedTransaction {
    /// `unsent_error` is the error, if the client was not waiting for a reply that could carry it.
    /// `skipping` means that the error was sent in a group whose Sync has not come yet. `status` is
    /// the client's transaction status: `Idle` for a group outside a transaction.
    pub fn new(unsent_error: Option<ProxyError>, skipping: bool, status: TxStatus) -> Self {
        Self {
            unsent_error,
            for_savepoint: None,
            statements: HashMap::new(),
            portals: HashMap::new(),
            skipping,
            over: false,
            is_group: status == TxStatus::Idle,
        }
    }

    /// Registers an earlier prepared statement that ends a transaction.
    pub fn register_statement(&mut self, name: &[u8], exit: ExitCommand) {
        self.statements.insert(name.to_vec(), exit);
    }

    /// Whether the client has ended its transaction and has received the reply.
    pub fn is_over(&self) -> bool {
        self.over && !self.skipping
    }

    /// Whether a query may end the state now. It may not inside a group.
    pub fn can_end_now(&self) -> bool {
        !self.skipping && !self.is_group && !self.over
    }

    /// Appends the reply to a client's message. Returns whether it was a successful Parse or Close.
    pub fn on_message(&mut self, message: &FromClient, out: &mut Vec<u8>) -> bool {
        if self.skipping && *message != FromClient::Sync {
            return false;
        }
        if self.is_group {
            self.on_rest_of_group(message, out);
            return false;
        }
        self.write_reply(message, out);
        matches!(message, FromClient::Parse(_) | FromClient::Close(_)) && !self.skipping
    }

    fn write_reply(&mut self, message: &FromClient, out: &mut Vec<u8>) {
        if self.for_savepoint.is_some() && is_rollback_to_savepoint(message) {
            self.unsent_error = self.for_savepoint.take();
        }
        match *message {
            FromClient::Query(sql) => self.on_query(sql, out),
            FromClient::FunctionCall(_) => {
                self.write_error(out);
                self.write_ready(out);
            }
            FromClient::Parse(parse) => match parse_exit_command(parse.sql) {
                Some(exit) => {
                    self.statements.insert(parse.name.to_vec(), exit);
                    FromServer::ParseComplete.write(out);
                }
                None => self.fail_group(out),
            },
            FromClient::Bind(bind) => match self.statements.get(bind.statement) {
                Some(exit) => {
                    self.portals.insert(bind.portal.to_vec(), *exit);
                    FromServer::BindComplete.write(out);
                }
                None => self.fail_group(out),
            },
            FromClient::Describe(object) => self.on_describe(object, out),
            FromClient::Execute { portal, .. } => match self.portals.get(portal).copied() {
                Some(exit) if !self.over => self.end_transaction(exit, out),
                _ => self.fail_group(out),
            },
            FromClient::Close(object) => {
                match object {
                    StatementOrPortal::Statement(name) => self.statements.remove(name),
                    StatementOrPortal::Portal(name) => self.portals.remove(name),
                };
                FromServer::CloseComplete.write(out);
            }
            FromClient::Sync => {
                self.skipping = false;
                self.write_ready(out);
            }
            FromClient::Flush
            | FromClient::CopyData(_)
            | FromClient::CopyDone
            | FromClient::CopyFail(_)
            | FromClient::Terminate => (),
        }
    }

    fn on_rest_of_group(&mut self, message: &FromClient, out: &mut Vec<u8>) {
        match message {
            FromClient::Sync | FromClient::Query(_) | FromClient::FunctionCall(_) => {
                // The group has not committed, so its Sync must not look like a success.
                if !self.skipping {
                    self.write_error(out);
                }
                self.skipping = false;
                self.over = true;
                self.write_ready(out);
            }
            FromClient::Flush
            | FromClient::CopyData(_)
            | FromClient::CopyDone
            | FromClient::CopyFail(_)
            | FromClient::Terminate => (),
            FromClient::Parse(_)
            | FromClient::Bind(_)
            | FromClient::Describe(_)
            | FromClient::Execute { .. }
            | FromClient::Close(_) => self.fail_group(out),
        }
    }

    fn on_query(&mut self, sql: &[u8], out: &mut Vec<u8>) {
        if matches!(classify_statements(sql, true).as_deref(), Ok([])) {
            FromServer::EmptyQueryResponse.write(out);
        } else if let Some(exit) = parse_exit_command(sql) {
            self.end_transaction(exit, out);
            // An error in a simple query does not skip the messages after it.
            self.skipping = false;
        } else {
            self.write_error(out);
        }
        self.write_ready(out);
    }

    fn on_describe(&mut self, object: StatementOrPortal, out: &mut Vec<u8>) {
        let is_known = match object {
            StatementOrPortal::Statement(name) => self.statements.contains_key(name),
            StatementOrPortal::Portal(name) => self.portals.contains_key(name),
        };
        match (is_known, object) {
            (false, _) => return self.fail_group(out),
            (true, StatementOrPortal::Statement(_)) => {
                FromServer::ParameterDescription(&[0, 0]).write(out);
            }
            (true, StatementOrPortal::Portal(_)) => (),
        }
        FromServer::NoData.write(out);
    }

    fn end_transaction(&mut self, exit: ExitCommand, out: &mut Vec<u8>) {
        self.over = true;
        if exit == ExitCommand::Commit && self.unsent_error.is_some() {
            self.fail_group(out);
        } else {
            FromServer::CommandComplete(b"ROLLBACK").write(out);
        }
    }

    fn fail_group(&mut self, out: &mut Vec<u8>) {
        self.skipping = true;
        self.write_error(out);
    }

    fn write_error(&mut self, out: &mut Vec<u8>) {
        match self.unsent_error.take() {
            Some(failure) => failure.to_report().write_error(out),
            None => ErrorFields::new(
                "ERROR",
                "25P02",
                "current transaction is aborted, commands ignored until end of transaction block",
            )
            .write_error(out),
        }
    }

    fn write_ready(&self, out: &mut Vec<u8>) {
        let status = if self.over { TxStatus::Idle } else { TxStatus::Failed };
        FromServer::ReadyForQuery(status).write(out);
    }
}

fn is_rollback_to_savepoint(message: &FromClient) -> bool {
    let sql = match message {
        FromClient::Query(sql) => sql,
        FromClient::Parse(parse) => parse.sql,
        _ => return false,
    };
    let all = classify_statements(sql, true);
    matches!(all.as_deref(), Ok([first, ..]) if matches!(first.said, StatementKind::RollbackTo(_)))
}

/// How this SQL ends a failed transaction, if it is a single COMMIT or ROLLBACK.
pub fn parse_exit_command(sql: &[u8]) -> Option<ExitCommand> {
    find_exit_command(&classify_statements(sql, true).ok()?)
}

/// Whether this SQL is a ROLLBACK followed by more statements.
pub fn has_more_after_rollback(sql: &[u8]) -> bool {
    let all = classify_statements(sql, true);
    matches!(all.as_deref(), Ok([first, _, ..]) if first.said == StatementKind::Rollback && !first.chains)
}

/// Like `parse_exit_command`, for statements that are already classified.
pub fn find_exit_command(statements: &[Statement]) -> Option<ExitCommand> {
    match statements {
        // `AND CHAIN` begins a new transaction, which needs a server.
        [only] if only.chains => None,
        [only] if only.said == StatementKind::Commit => Some(ExitCommand::Commit),
        [only] if only.said == StatementKind::Rollback => Some(ExitCommand::Rollback),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hold::{ClientActivity, LossVerdict, on_server_lost};
    use flightmode_wire::client::{Bind, Parse};
    use flightmode_wire::{ConnectionStage, FrameRules, Peer};

    fn failure() -> ProxyError {
        match on_server_lost(ClientActivity::Transaction) {
            LossVerdict::Tell(failure) => failure,
            other => panic!("{other:?}"),
        }
    }

    /// Summarises the replies to these messages.
    fn answers(aborted: &mut AbortedTransaction, messages: &[FromClient]) -> Vec<String> {
        let mut out = Vec::new();
        for message in messages {
            aborted.on_message(message, &mut out);
        }
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let (mut rest, mut words) = (&out[..], Vec::new());
        while let Some(frame) = rules.peek_header(rest).unwrap() {
            let body = frame.body(rest).unwrap();
            words.push(match FromServer::read(frame.tag, body).unwrap() {
                FromServer::Error(report) => report.sqlstate().unwrap().to_owned(),
                FromServer::ReadyForQuery(status) => format!("{status:?}"),
                FromServer::CommandComplete(tag) => String::from_utf8(tag.to_vec()).unwrap(),
                other => format!("{other:?}"),
            });
            rest = &rest[frame.len..];
        }
        words
    }

    fn query(sql: &str) -> FromClient<'_> {
        FromClient::Query(sql.as_bytes())
    }

    fn extended(sql: &str) -> [FromClient<'_>; 5] {
        [
            FromClient::Parse(Parse {
                name: b"",
                sql: sql.as_bytes(),
                types: b"",
            }),
            FromClient::Bind(Bind {
                portal: b"",
                statement: b"",
                values: &[0; 6],
            }),
            FromClient::Describe(StatementOrPortal::Portal(b"")),
            FromClient::Execute {
                portal: b"",
                max_rows: 0,
            },
            FromClient::Sync,
        ]
    }

    #[test]
    fn the_first_statement_hears_of_the_failover_and_the_others_wait_for_the_end() {
        let mut aborted = AbortedTransaction::new(Some(failure()), false, TxStatus::Failed);
        let seen = answers(&mut aborted, &[query("select 1"), query("select 2")]);
        assert_eq!(seen, ["40001", "Failed", "25P02", "Failed"]);
        assert!(!aborted.is_over());
        assert_eq!(answers(&mut aborted, &[query("ROLLBACK")]), ["ROLLBACK", "Idle"]);
        assert!(aborted.is_over());
    }

    #[test]
    fn a_commit_is_never_taken_for_success() {
        let mut unsent_error = AbortedTransaction::new(Some(failure()), false, TxStatus::Failed);
        assert_eq!(answers(&mut unsent_error, &[query("commit")]), ["40001", "Idle"]);
        assert!(unsent_error.is_over());
        let mut told = AbortedTransaction::new(None, false, TxStatus::Failed);
        assert_eq!(answers(&mut told, &[query("end")]), ["ROLLBACK", "Idle"]);
        let mut unsent_error = AbortedTransaction::new(Some(failure()), false, TxStatus::Failed);
        let seen = answers(&mut unsent_error, &extended("commit"));
        let spoken: Vec<_> = seen.iter().map(String::as_str).collect();
        assert_eq!(spoken, ["ParseComplete", "BindComplete", "NoData", "40001", "Idle"]);
        assert!(unsent_error.is_over());
    }

    #[test]
    fn a_rollback_by_the_extended_protocol_ends_it_too() {
        let mut aborted = AbortedTransaction::new(Some(failure()), false, TxStatus::Failed);
        let seen = answers(&mut aborted, &extended("rollback"));
        let spoken: Vec<_> = seen.iter().map(String::as_str).collect();
        assert_eq!(spoken, ["ParseComplete", "BindComplete", "NoData", "ROLLBACK", "Idle"]);
        assert!(aborted.is_over());
    }

    #[test]
    fn pitfall_17_an_error_of_ours_drops_the_rest_of_its_group_and_no_more() {
        let mut aborted = AbortedTransaction::new(Some(failure()), false, TxStatus::Failed);
        let group = extended("insert into t values (1)");
        assert_eq!(answers(&mut aborted, &group), ["40001", "Failed"]);
        assert_eq!(answers(&mut aborted, &group), ["25P02", "Failed"]);
        let mut in_group = AbortedTransaction::new(None, true, TxStatus::Failed);
        let rest = [query("rollback"), FromClient::Sync, query("rollback")];
        assert_eq!(answers(&mut in_group, &rest), ["Failed", "ROLLBACK", "Idle"]);
    }

    #[test]
    fn a_savepoint_cannot_be_gone_back_to_and_a_chain_of_statements_does_not_end_it() {
        let mut aborted = AbortedTransaction::new(None, false, TxStatus::Failed);
        let tries = [query("rollback to s"), query("rollback; select 1"), query("")];
        let seen = answers(&mut aborted, &tries);
        assert_eq!(
            seen,
            ["25P02", "Failed", "25P02", "Failed", "EmptyQueryResponse", "Failed"]
        );
    }

    #[test]
    fn an_end_that_begins_another_transaction_is_refused_for_there_is_no_server_to_begin_it() {
        let mut aborted = AbortedTransaction::new(None, false, TxStatus::Failed);
        let chained = [query("rollback and chain"), query("commit and chain")];
        let seen = answers(&mut aborted, &chained);
        assert_eq!(seen, ["25P02", "Failed", "25P02", "Failed"]);
        let plain = [query("rollback and no chain")];
        assert_eq!(answers(&mut aborted, &plain), ["ROLLBACK", "Idle"]);
    }

    #[test]
    fn the_rest_of_a_group_hears_of_it_once_and_is_over_with_its_sync() {
        let idle = || AbortedTransaction::new(Some(failure()), false, TxStatus::Idle);
        let mut group = idle();
        assert_eq!(answers(&mut group, &[FromClient::Flush]), [""; 0]);
        let seen = answers(&mut group, &extended("commit"));
        assert_eq!(seen, ["40001", "Idle"]);
        assert!(group.is_over());
        let mut synced = idle();
        assert_eq!(answers(&mut synced, &[FromClient::Sync]), ["40001", "Idle"]);
        assert!(synced.is_over());
        let mut asked = idle();
        assert_eq!(answers(&mut asked, &[query("select 1")]), ["40001", "Idle"]);
        assert!(asked.is_over());
    }

    #[test]
    fn a_rollback_that_was_prepared_before_ends_it() {
        let mut aborted = AbortedTransaction::new(None, false, TxStatus::Failed);
        aborted.register_statement(b"r", ExitCommand::Rollback);
        let seen = answers(
            &mut aborted,
            &[
                FromClient::Bind(Bind {
                    portal: b"",
                    statement: b"r",
                    values: &[0; 6],
                }),
                FromClient::Execute {
                    portal: b"",
                    max_rows: 0,
                },
                FromClient::Sync,
            ],
        );
        assert_eq!(seen, ["BindComplete", "ROLLBACK", "Idle"]);
    }
}
