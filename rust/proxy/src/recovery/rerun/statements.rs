//! Gives the new server the statements that the lost one had before the unit.
//!
//! Postgres looks a statement's tables and functions up again when the search path has changed. So
//! the place of a Parse does not decide about them. Two things do stay from the Parse:
//! - the parameter types that the server has inferred
//! - the values of constants, which depend on the time zone, the date style and the like
//!
//! A statement was parsed either under the session's settings, or under local ones such as those at
//! its use. The replay goes on only if both give the same statement, or only one gives any.

use std::collections::BTreeMap;

use flightmode_pooler::guc::OF_CONSTANTS;
use flightmode_pooler::lexer::{Span, Token, tokenize, tokenize_with_spans};
use flightmode_pooler::replay::script::{PreparedSql, PreparedSqlMap, ReplayScript, find_unparsed_names};
use flightmode_pooler::replay::steps::{AnswerState, RecordedStep};
use flightmode_pooler::statement_description::infers_types;
use flightmode_wire::client::{FromClient, StatementOrPortal};

use super::connection::{ReplayAbort, ReplayConnection};
use crate::recovery::InterruptedUnit;

/// The settings that decide what a name means.
const OF_NAMES: [&str; 3] = ["search_path", "role", "session_authorization"];

type ShownSettings = Vec<Vec<u8>>;

/// The statements on the new server.
pub struct ReplayStatements<'a> {
    standard_strings: bool,
    before: &'a PreparedSqlMap,
    parsed: PreparedSqlMap,
    /// The session's values of `OF_CONSTANTS` and `OF_NAMES`.
    at_first: (ShownSettings, ShownSettings),
    /// The earlier statements that were not used yet, with their parameter types under the
    /// session's settings. `None` if they can't be parsed under those.
    unchecked: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// Whether a statement has run, and so may have changed a setting.
    has_run: bool,
}

impl<'a> ReplayStatements<'a> {
    /// Parses the earlier statements that the unit uses, before it begins.
    pub async fn prepare_earlier(
        line: &mut ReplayConnection<'_>,
        script: &ReplayScript<'_>,
        unit: &'a InterruptedUnit,
    ) -> Result<Self, ReplayAbort> {
        let mut this = Self {
            standard_strings: unit.standard_strings,
            before: &unit.sources,
            parsed: PreparedSqlMap::new(),
            at_first: Default::default(),
            unchecked: BTreeMap::new(),
            has_run: false,
        };
        let sent: Vec<_> = script.exchanges.iter().map(|one| one.sent).collect();
        for name in find_unparsed_names(&sent.concat()) {
            let source = unit.sources.get(name).ok_or(ReplayAbort::Differs)?;
            let types = match line.parse(name, source).await {
                Ok(described) => Some(described.parameter_types()),
                Err(ReplayAbort::Differs) => None,
                Err(lost) => return Err(lost),
            };
            if types.is_some() {
                this.parsed.insert(name.to_vec(), source.clone());
            }
            let infers = infers_types(&source.sql, &source.types);
            if types.is_none() || infers || this.has_constants(&source.sql) {
                this.unchecked.insert(name.to_vec(), types);
            }
        }
        if !this.unchecked.is_empty() {
            let constants = read_settings(line, &OF_CONSTANTS).await?;
            this.at_first = (constants, read_settings(line, &OF_NAMES).await?);
        }
        Ok(this)
    }

    fn sql_of(&self, name: &[u8]) -> &[u8] {
        self.parsed.get(name).map_or(&[], |source| &source.sql)
    }

    pub fn into_sources(self) -> PreparedSqlMap {
        self.parsed
    }

    /// Prepares for a step that was answered.
    pub async fn prepare_answered_step(
        &mut self,
        line: &mut ReplayConnection<'_>,
        step: &RecordedStep<'_>,
    ) -> Result<(), ReplayAbort> {
        match needed_statement(&step.request) {
            Some(name) => self.check_first_use(line, name, true).await,
            None => Ok(()),
        }
    }

    /// Prepares for all the steps whose answers are outstanding. No question fits between them.
    pub async fn prepare_open_steps(
        &mut self,
        line: &mut ReplayConnection<'_>,
        steps: &[RecordedStep<'_>],
    ) -> Result<(), ReplayAbort> {
        let (mut is_next, mut may_set) = (true, false);
        for step in steps {
            if let Some(name) = needed_statement(&step.request) {
                if may_set && self.unchecked.contains_key(name) {
                    return Err(ReplayAbort::Differs);
                }
                self.check_first_use(line, name, is_next).await?;
            }
            match step.request {
                FromClient::Query(sql) => {
                    (is_next, may_set) = (false, may_set || self.may_change_setting(sql));
                }
                FromClient::Parse(parse) => may_set |= self.may_change_setting(parse.sql),
                FromClient::Bind(bind) => {
                    may_set |= self.may_change_setting(self.sql_of(bind.statement));
                }
                FromClient::Execute { .. } => is_next = false,
                _ => (),
            }
        }
        Ok(())
    }

    /// Records a step that was sent.
    pub fn record_step(&mut self, step: &RecordedStep<'_>) {
        match step.request {
            FromClient::Parse(parse) if step.has_answer_tag(b'1') || step.state == AnswerState::Open => {
                let (sql, types) = (parse.sql.to_vec(), parse.types.to_vec());
                let source = PreparedSql { sql, types };
                self.parsed.insert(parse.name.to_vec(), source);
            }
            FromClient::Query(_) | FromClient::Execute { .. } => self.has_run = true,
            _ => (),
        }
    }

    /// Checks an earlier statement at its first use. `is_next` says that nothing runs before it.
    async fn check_first_use(
        &mut self,
        line: &mut ReplayConnection<'_>,
        name: &[u8],
        is_next: bool,
    ) -> Result<(), ReplayAbort> {
        let (Some(types), Some(source)) = (self.unchecked.remove(name), self.before.get(name)) else {
            return Ok(());
        };
        if self.has_constants(&source.sql) {
            let first = &self.at_first.0;
            if self.has_run && read_settings(line, &OF_CONSTANTS).await? != *first {
                return Err(ReplayAbort::Differs);
            }
        }
        if !self.has_run || read_settings(line, &OF_NAMES).await? == self.at_first.1 {
            return types.map(drop).ok_or(ReplayAbort::Differs);
        } else if !is_next {
            // A Parse takes the transaction's snapshot. That must not come before a LOCK.
            return Err(ReplayAbort::Differs);
        }
        let here = line.parse(name, source).await?.parameter_types();
        self.parsed.insert(name.to_vec(), source.clone());
        let is_same = types.is_none_or(|types| types == here);
        is_same.then_some(()).ok_or(ReplayAbort::Differs)
    }

    /// Whether one of `OF_CONSTANTS` may change what this SQL means.
    fn has_constants(&self, sql: &[u8]) -> bool {
        let is_one = |pair: &[Span]| match pair[1].token {
            Token::Text(_) | Token::Escaped => true,
            _ => [(0, 1), (1, 0)]
                .into_iter()
                .any(|(sign, word)| pair[sign].token == Token::Sign(b'=') && pair[word].token.is_keyword("null")),
        };
        let all = tokenize_with_spans(sql, self.standard_strings).ok();
        !sql.is_ascii() || all.is_none_or(|all| all.windows(2).any(is_one))
    }

    /// Whether this SQL may change a setting.
    fn may_change_setting(&self, sql: &[u8]) -> bool {
        tokenize(sql, self.standard_strings).ok().is_none_or(|all| {
            let mut firsts = all.split(|one| *one == Token::Sign(b';')).filter_map(<[_]>::first);
            firsts.any(|first| first.is_any_keyword(&["set", "reset", "rollback"]))
                || all.iter().any(|one| one.is_name("set_config"))
        })
    }
}

/// The prepared statement that a request needs.
fn needed_statement<'a>(request: &FromClient<'a>) -> Option<&'a [u8]> {
    match *request {
        FromClient::Bind(bind) => Some(bind.statement),
        FromClient::Describe(StatementOrPortal::Statement(name)) => Some(name),
        _ => None,
    }
}

/// Reads settings. Unlike a SELECT, SHOW does not take the transaction's snapshot.
async fn read_settings(line: &mut ReplayConnection<'_>, names: &[&str]) -> Result<ShownSettings, ReplayAbort> {
    let mut all = Vec::new();
    for name in names {
        let reply = line.query(format!("SHOW {name}")).await?;
        all.push(reply.first_value().ok_or(ReplayAbort::Differs)?.to_vec());
    }
    Ok(all)
}
