//! Reads the statements of a recording, and decides whether they may run again.
//!
//! The SQL is read only after a server is lost, or for a sample. So this costs a transaction
//! nothing.

use std::collections::BTreeMap;

use flightmode_wire::client::{FromClient, StatementOrPortal};

use super::reason::NoReplayReason;
use super::recording::{Exchange, Recording};
use super::{SETTING, split_requests};
use crate::lexer::{Token, tokenize};
use crate::statement::{Statement, StatementKind, classify_statement, split_statements};
use crate::transaction::Effect;

/// The first words of the statements that stay inside their transaction.
const ALLOWED: [&str; 22] = [
    "select",
    "insert",
    "update",
    "delete",
    "merge",
    "with",
    "values",
    "table",
    "truncate",
    "lock",
    "begin",
    "start",
    "savepoint",
    "release",
    "set",
    "reset",
    "show",
    "notify",
    "declare",
    "fetch",
    "move",
    "close",
];

/// The functions that give another value in another run.
const FLEETING: [&str; 9] = [
    "now",
    "current_timestamp",
    "clock_timestamp",
    "statement_timestamp",
    "random",
    "gen_random_uuid",
    "txid_current",
    "pg_current_xact_id",
    "pg_backend_pid",
];

/// The SQL and the parameter types of a prepared statement.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreparedSql {
    pub sql: Vec<u8>,
    pub types: Vec<u8>,
}

/// Prepared statements, by their names on the server.
pub type PreparedSqlMap = BTreeMap<Vec<u8>, PreparedSql>;

/// A recording that was read.
#[derive(Debug)]
pub struct ReplayScript<'a> {
    pub exchanges: Vec<Exchange<'a>>,
    /// Each statement that was sent to run, with the number of its exchange.
    pub(super) statements: Vec<(usize, Statement, Vec<Token<'a>>)>,
    /// The first word of each statement that was parsed, with the number of its exchange.
    pub(super) parsed_words: Vec<(usize, Token<'a>)>,
}

impl<'a> ReplayScript<'a> {
    /// Reads a recording. `prepared` has the statements that the server had before.
    pub fn from_recording(
        recording: &'a Recording,
        prepared: &'a PreparedSqlMap,
        standard: bool,
    ) -> Result<Self, NoReplayReason> {
        let exchanges = recording.exchanges().ok_or(NoReplayReason::TooLarge)?;
        let mut parsed: BTreeMap<&[u8], &[u8]> = BTreeMap::new();
        let (mut statements, mut parsed_words) = (Vec::new(), Vec::new());
        for (at, exchange) in exchanges.iter().enumerate() {
            for message in split_requests(exchange.sent) {
                let sql = match message {
                    FromClient::Query(sql) => sql,
                    FromClient::Parse(parse) => {
                        parsed.insert(parse.name, parse.sql);
                        let words = tokenize(parse.sql, standard).unwrap_or_default();
                        parsed_words.extend(words.into_iter().next().map(|first| (at, first)));
                        continue;
                    }
                    FromClient::Bind(bind) => {
                        let before = prepared.get(bind.statement).map(|one| &one.sql[..]);
                        let found = parsed.get(bind.statement).copied().or(before);
                        found.ok_or(NoReplayReason::Statement)?
                    }
                    FromClient::FunctionCall(_) => return Err(NoReplayReason::Statement),
                    _ => continue,
                };
                let words = tokenize(sql, standard).map_err(|_| NoReplayReason::Statement)?;
                statements.extend(split_statements(&words).map(|one| (at, classify_statement(one), one.to_vec())));
            }
        }
        Ok(Self {
            exchanges,
            statements,
            parsed_words,
        })
    }

    /// Whether the last request only rolls back, and has no reply yet. No server is needed to answer
    /// it. The COMMIT of a failed transaction rolls back too.
    pub fn has_pending_rollback(&self) -> bool {
        let answers = self.exchanges.iter().flat_map(Exchange::answers);
        let ready = answers.filter(|message| message[0] == b'Z').last();
        let has_failed = ready.is_some_and(|ready| ready.last() == Some(&b'E'));
        let rolls_back =
            self.ends_with(&StatementKind::Rollback) || (has_failed && self.ends_with(&StatementKind::Commit));
        rolls_back && self.is_last_unanswered() && self.is_in_one_block()
    }

    /// Whether the client has seen nothing of the last exchange.
    pub fn is_last_unanswered(&self) -> bool {
        (self.exchanges.last()).is_some_and(|last| !last.is_over && last.answers().next().is_none())
    }

    /// Whether the last exchange has all statements. The others have only prepared them.
    pub fn is_one_exchange(&self) -> bool {
        self.statements.iter().all(|(at, ..)| at + 1 == self.exchanges.len())
    }

    /// Whether the last exchange has one statement, which ends the transaction in this way.
    fn ends_with(&self, said: &StatementKind) -> bool {
        let last = self.exchanges.len().saturating_sub(1);
        let mut all = self.statements.iter().filter(|(at, ..)| *at == last);
        let is_it = |one: &Statement| one.said == *said && !one.chains;
        matches!((all.next(), all.next()), (Some((_, one, _)), None) if is_it(one))
    }

    /// Whether all statements are in one transaction block, which only the last exchange may end.
    pub fn is_in_one_block(&self) -> bool {
        let ends = |(_, one, _): &&(usize, Statement, _)| {
            matches!(
                one.said,
                StatementKind::Commit | StatementKind::Rollback | StatementKind::PrepareTransaction
            )
        };
        let ends_last = self.ends_with(&StatementKind::Commit) || self.ends_with(&StatementKind::Rollback);
        let begins = self
            .statements
            .first()
            .is_some_and(|(_, one, _)| one.said == StatementKind::Begin && one.effect == Effect::ReadOnly);
        begins && self.statements.iter().filter(ends).count() == usize::from(ends_last) && self.has_surely_begun()
    }

    /// Whether the BEGIN has succeeded, or nothing can have run if it has failed.
    fn has_surely_begun(&self) -> bool {
        let answers = self.exchanges.iter().flat_map(Exchange::answers);
        let mut ready = answers.filter(|message| message[0] == b'Z');
        if let Some(first) = ready.next() {
            return first.last() != Some(&b'I');
        }
        let sent = self.exchanges.iter().flat_map(|one| split_requests(one.sent));
        let ends_group = |one: &FromClient| matches!(one, FromClient::Sync | FromClient::Query(_));
        sent.skip_while(|one| !ends_group(one)).count() <= 1
    }

    /// Whether a COMMIT is among the statements.
    pub fn has_commit(&self) -> bool {
        let mut all = self.statements.iter();
        all.any(|(_, one, _)| one.said == StatementKind::Commit)
    }

    /// Why the statements must not run again, judging by their SQL.
    pub fn find_exclusion(&self) -> Option<NoReplayReason> {
        let is_allowed = |(_, one, words): &(usize, Statement, Vec<Token>)| match one.said {
            StatementKind::Commit
            | StatementKind::Rollback
            | StatementKind::RollbackTo(_)
            | StatementKind::Deallocate(None) => true,
            StatementKind::Pins(_) | StatementKind::Unpins(_) | StatementKind::Listen(_) => false,
            _ => {
                let first = words.iter().find(|token| **token != Token::Sign(b'('));
                first.is_some_and(|first| first.is_any_keyword(&ALLOWED))
            }
        };
        // This finds the name also where it is a parameter of `set_config`.
        let in_bytes = |exchange: &Exchange| {
            let mut all = exchange.sent.windows(SETTING.len());
            all.any(|part| part.eq_ignore_ascii_case(SETTING.as_bytes()))
        };
        let in_words = |(.., words): &(usize, Statement, Vec<Token>)| mentions_replay_setting(words);
        if self.exchanges.iter().any(in_bytes) || self.statements.iter().any(in_words) {
            Some(NoReplayReason::OptedOut)
        } else {
            (!self.statements.iter().all(is_allowed)).then_some(NoReplayReason::Statement)
        }
    }

    /// Whether a statement in a transaction block seems to return a value that never repeats. Only
    /// a sample relies on that, because a replay compares the answers.
    pub fn returns_volatile(&self) -> bool {
        let returns = |(.., words): &(usize, Statement, Vec<Token>)| {
            let mut columns = words.iter().take_while(|word| !word.is_keyword("from"));
            columns.any(|word| word.is_any_keyword(&FLEETING))
        };
        self.is_in_one_block() && self.statements.iter().any(returns)
    }

    /// Whether no statement reads or changes a table.
    pub fn touches_no_table(&self) -> bool {
        let mut all = self.statements.iter();
        all.all(|(_, one, _)| one.effect == Effect::ReadOnly || one.said == StatementKind::Commit)
    }

    /// Whether the statements only seem to read, outside of a transaction block.
    pub fn is_lone_read(&self) -> bool {
        let mut all = self.statements.iter();
        all.all(|(_, one, _)| one.effect != Effect::MayWrite && one.said != StatementKind::Begin)
    }
}

/// Whether SQL has the name of [`SETTING`], however it is quoted.
fn mentions_replay_setting(words: &[Token]) -> bool {
    let is_it = |token: &Token| match token {
        Token::Text(text) => text.eq_ignore_ascii_case(SETTING.as_bytes()),
        token => token.is_name(SETTING),
    };
    words.iter().any(is_it) || (words.windows(3)).any(|of| of[0].is_name("flightmode") && of[2].is_name("replay"))
}

/// The prepared statements that `sent` uses without parsing them first.
pub fn find_unparsed_names(sent: &[u8]) -> Vec<&[u8]> {
    let (mut parsed, mut used) = (Vec::new(), Vec::new());
    for message in split_requests(sent) {
        let name = match message {
            FromClient::Parse(parse) => {
                parsed.push(parse.name);
                continue;
            }
            FromClient::Bind(bind) => bind.statement,
            FromClient::Describe(StatementOrPortal::Statement(name)) => name,
            _ => continue,
        };
        if !parsed.contains(&name) && !used.contains(&name) {
            used.push(name);
        }
    }
    used
}
