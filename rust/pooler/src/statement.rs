//! Classifies SQL by its effect on the session: transactions, settings, pins, and whether it can
//! write.
//!
//! Rule: never guess at a statement that is not recognised to its last token. An unusual SET pins
//! the session, and an unusual statement may write. A mistake in that direction costs a server. A
//! mistake in the other direction costs data.

mod function_calls;
mod read_only;
mod set;
pub mod set_config;
mod transaction_modes;

use std::rc::Rc;

use crate::invalidation::{Invalidation, find_invalidation};
use crate::lexer::{LexError, Token, tokenize};
use crate::listen_client::{Channel, parse_listen, parse_unlisten};
use crate::transaction::Effect;
use function_calls::{DATA, add_calls};
use read_only::{classify_effect, effect_of_set_config};
pub use set::quote_name;
use set::{parse_reset, parse_set, sets_only_locally};
use set_config::SetConfigCalls;
use transaction_modes::parse_modes;

/// Why a client keeps its server after its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Pin {
    /// A temporary table.
    Temporary,
    /// An advisory lock of the session.
    AdvisoryLock,
    /// A cursor WITH HOLD.
    HeldCursor,
    /// PREPARE in SQL.
    SqlPrepare,
    /// A setting that was changed in a way that can't be followed.
    Setting,
    /// LOAD.
    Library,
    /// LISTEN on the client's own server: with session pooling, in a DO block, or if the channel
    /// can't be shared.
    Listen,
    /// SQL that can't be read.
    Unreadable,
    /// A function that keeps state until it is ended explicitly, or until the session ends.
    Function,
}

/// The class of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatementKind {
    Begin,
    Commit,
    Rollback,
    Savepoint(Vec<u8>),
    RollbackTo(Vec<u8>),
    Release(Vec<u8>),
    /// Two-phase commit: the outcome is decided outside this session.
    PrepareTransaction,
    /// Changes a setting of the session. The value is as `set_config` takes it; `None` is RESET.
    Set {
        name: Vec<u8>,
        value: Option<Vec<u8>>,
    },
    /// Like `Set`, until the transaction ends.
    SetLocal {
        name: Vec<u8>,
        value: Option<Vec<u8>>,
    },
    /// One statement that changes several settings.
    Sets(Vec<StatementKind>),
    /// `SELECT set_config(…)`. The server's row has the values.
    SetConfig(SetConfigCalls),
    /// `set_config(…, true)` with a name or value that the proxy does not read.
    SetLocalUnseen,
    /// Changes a mode of the current transaction only.
    SetTransaction,
    ResetAll,
    DiscardAll,
    /// DEALLOCATE of one statement. `None` means all.
    Deallocate(Option<Vec<u8>>),
    Listen(Channel),
    Unlisten(Option<Channel>),
    Notify,
    /// Pins the client to its server.
    Pins(Pin),
    /// Ends a pin.
    Unpins(Pin),
    /// May end a pin. Only the server knows whether this was the last object of its kind.
    MayUnpin(Pin),
    /// Invalidates other sessions.
    Touches(Invalidation),
    Other,
}

impl StatementKind {
    /// The parts of a `Sets`, or else the statement itself.
    pub fn parts(&self) -> &[Self] {
        match self {
            Self::Sets(all) => all,
            one => std::slice::from_ref(one),
        }
    }
}

/// A statement and what it can do to the database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub said: StatementKind,
    pub effect: Effect,
    /// `AND CHAIN`: it ends a transaction and begins the next.
    pub chains: bool,
}

pub struct ParsedSql {
    pub statements: Vec<Statement>,
    /// The functions that it calls, except for the harmless built-in ones.
    pub calls: Vec<Rc<[u8]>>,
    /// It is one statement that only reads or changes rows, so it can't commit by itself.
    pub is_data: bool,
}

/// Classifies each statement of the SQL, in order. Empty SQL has none.
pub fn classify_statements(sql: &[u8], standard_strings: bool) -> Result<Vec<Statement>, LexError> {
    Ok(classify_sql(sql, standard_strings)?.statements)
}

/// Like `classify_statements`, with what is known about the SQL as a whole.
pub fn classify_sql(sql: &[u8], standard_strings: bool) -> Result<ParsedSql, LexError> {
    let all = tokenize(sql, standard_strings)?;
    let (mut statements, mut calls, mut is_data) = (Vec::new(), Vec::new(), false);
    if has_sql_body(&all) {
        // The lexer can't tell where the body ends, so the statements can't be separated.
        statements.push(Statement {
            said: StatementKind::Pins(Pin::Unreadable),
            effect: Effect::MayWrite,
            chains: false,
        });
    } else {
        for words in split_statements(&all) {
            let one = classify_statement(words);
            if one.effect == Effect::MayWrite {
                add_calls(words, &mut calls);
            }
            let is_plain = matches!(
                one.said,
                StatementKind::Other | StatementKind::Notify | StatementKind::SetLocalUnseen
            );
            is_data = statements.is_empty() && words[0].is_any_keyword(&DATA) && is_plain;
            statements.push(one);
        }
    }
    Ok(ParsedSql {
        statements,
        calls,
        is_data,
    })
}

/// Splits tokens into statements.
pub fn split_statements<'w, 'a>(all: &'w [Token<'a>]) -> impl Iterator<Item = &'w [Token<'a>]> {
    let mut depth = 0usize;
    let pieces = all.split(move |token| {
        match token {
            Token::Sign(b'(') => depth += 1,
            Token::Sign(b')') => depth = depth.saturating_sub(1),
            // In `CREATE RULE … DO (a; b)`, the semicolon ends no statement.
            Token::Sign(b';') => return depth == 0,
            _ => (),
        }
        false
    });
    pieces.filter(|piece| !piece.is_empty())
}

/// Whether the SQL has a `BEGIN ATOMIC a; b; END` body, whose semicolons end no statement.
fn has_sql_body(all: &[Token]) -> bool {
    all.windows(2)
        .any(|pair| pair[0].is_keyword("begin") && pair[1].is_keyword("atomic"))
}

/// Classifies one statement, which has at least one token.
pub fn classify_statement(words: &[Token]) -> Statement {
    // Skip the leading parentheses of `(SELECT …) UNION (SELECT …)`.
    let opened = |token: &&Token| **token == Token::Sign(b'(');
    let words = match &words[words.iter().take_while(opened).count()..] {
        inside @ [first, ..] if first.is_any_keyword(&["select", "values", "table", "with"]) => inside,
        _ => words,
    };
    let said = classify_kind(words);
    let effect = match &said {
        // Drivers send these to reset a session. They change no data.
        StatementKind::Unpins(Pin::AdvisoryLock | Pin::HeldCursor) => Effect::ReadOnly,
        StatementKind::Other | StatementKind::Notify | StatementKind::Unpins(_) | StatementKind::SetLocalUnseen => {
            classify_effect(words)
        }
        StatementKind::Pins(_)
        | StatementKind::MayUnpin(_)
        | StatementKind::Touches(_)
        | StatementKind::Commit
        | StatementKind::PrepareTransaction => Effect::MayWrite,
        StatementKind::SetConfig(_) => effect_of_set_config(words),
        // If the BEGIN fails, pipelined statements after it run outside a transaction.
        StatementKind::Begin if !is_valid_begin(words) => Effect::MayWrite,
        _ => Effect::ReadOnly,
    };
    let chains = matches!(said, StatementKind::Commit | StatementKind::Rollback) && has_and_chain(words);
    Statement { said, effect, chains }
}

/// Whether the statement ends in `AND CHAIN`, as opposed to `AND NO CHAIN`.
fn has_and_chain(words: &[Token]) -> bool {
    matches!(words, [.., before, last] if last.is_keyword("chain") && !before.is_keyword("no"))
}

/// Whether this BEGIN has valid syntax, so that the server will accept it.
fn is_valid_begin(words: &[Token]) -> bool {
    let rest = match words {
        [start, transaction, rest @ ..] if start.is_keyword("start") && transaction.is_keyword("transaction") => rest,
        [begin, noise, rest @ ..] if begin.is_keyword("begin") && noise.is_any_keyword(&["work", "transaction"]) => {
            rest
        }
        [begin, rest @ ..] if begin.is_keyword("begin") => rest,
        _ => return false,
    };
    parse_modes(rest).is_some()
}

/// The length of the longest first word that `classify_kind` knows: `deallocate`.
const LONGEST_FIRST: usize = 10;

fn classify_kind(words: &[Token]) -> StatementKind {
    let (first, rest) = (&words[0], &words[1..]);
    let Token::Word(word) = first else {
        return StatementKind::Other;
    };
    let mut small = [0; LONGEST_FIRST];
    let Some(small) = small.get_mut(..word.len()) else {
        return find_session_state(words);
    };
    small.copy_from_slice(word);
    small.make_ascii_lowercase();
    match &*small {
        b"begin" | b"start" => StatementKind::Begin,
        b"commit" | b"end" if has_keyword(rest, "prepared") => StatementKind::Other,
        b"commit" | b"end" => StatementKind::Commit,
        b"rollback" | b"abort" => classify_rollback(rest),
        b"savepoint" => last_identifier(rest).map_or(StatementKind::Other, StatementKind::Savepoint),
        b"release" => last_identifier(rest).map_or(StatementKind::Other, StatementKind::Release),
        b"prepare" if has_keyword(&rest[..rest.len().min(1)], "transaction") => StatementKind::PrepareTransaction,
        b"prepare" => match find_session_state(words) {
            // Running it leaves state that outlives the statement, and EXECUTE does not show that.
            StatementKind::Pins(_) => StatementKind::Pins(Pin::Unreadable),
            _ => StatementKind::Pins(Pin::SqlPrepare),
        },
        b"set" => parse_set(rest),
        b"reset" => parse_reset(rest),
        b"discard" => classify_discard(rest),
        b"deallocate" => classify_deallocate(rest),
        b"listen" => parse_listen(rest).map_or(StatementKind::Pins(Pin::Listen), StatementKind::Listen),
        b"unlisten" => parse_unlisten(rest).map_or(StatementKind::Other, StatementKind::Unlisten),
        b"notify" => StatementKind::Notify,
        b"close" if rest.len() == 1 && rest[0].is_keyword("all") => StatementKind::Unpins(Pin::HeldCursor),
        b"close" => StatementKind::MayUnpin(Pin::HeldCursor),
        b"alter" | b"create" | b"drop" => match (find_session_state(words), find_invalidation(words)) {
            (_, Some(touch)) if first.is_keyword("drop") && touch == Invalidation::Plans => {
                StatementKind::MayUnpin(Pin::Temporary)
            }
            (StatementKind::Other, Some(touch)) => StatementKind::Touches(touch),
            (said, _) => said,
        },
        b"do" => pin_for_do_block(rest).map_or(StatementKind::Other, StatementKind::Pins),
        b"load" => StatementKind::Pins(Pin::Library),
        b"select" => classify_select(rest).unwrap_or_else(|| find_session_state(words)),
        _ => find_session_state(words),
    }
}

/// Classifies a SELECT that calls `set_config`, if the proxy follows its values.
fn classify_select(columns: &[Token]) -> Option<StatementKind> {
    let sets = columns.iter().any(|token| token.is_name("set_config"));
    if !sets {
        return None;
    }
    let calls = SetConfigCalls::parse(columns)?;
    // Many applications set a tenant in each transaction. Reading those values would only cost
    // time.
    let is_unseen = calls.has_parameters() && sets_only_locally(columns);
    (!is_unseen).then(|| calls.into_kind())
}

fn classify_rollback(rest: &[Token]) -> StatementKind {
    if has_keyword(rest, "prepared") {
        StatementKind::Other
    } else if has_keyword(rest, "to") {
        last_identifier(rest).map_or(StatementKind::Other, StatementKind::RollbackTo)
    } else {
        StatementKind::Rollback
    }
}

/// The longest value that the proxy records, in bytes.
const LONGEST_VALUE: usize = 64 << 10;

/// Classifies a change of one setting. A few settings belong to the transaction, or pin.
pub(crate) fn classify_setting(name: Vec<u8>, value: Option<Vec<u8>>) -> StatementKind {
    match name.as_slice() {
        b"transaction_isolation" | b"transaction_read_only" | b"transaction_deferrable" => {
            StatementKind::SetTransaction
        }
        // The seed can be neither read nor reset.
        b"seed" => StatementKind::Pins(Pin::Setting),
        // The next client's RESET would miss it: the server truncates or converts such a name.
        _ if !name.is_ascii() || name.split(|byte| *byte == b'.').any(may_be_truncated) => {
            StatementKind::Pins(Pin::Setting)
        }
        // Every later CREATE TABLE makes a temporary table, without saying TEMP.
        b"search_path" if value.as_deref().is_some_and(begins_with_pg_temp) => StatementKind::Pins(Pin::Setting),
        // The proxy would have to keep this value in memory for the client's lifetime.
        _ if value.as_ref().is_some_and(|value| value.len() > LONGEST_VALUE) => StatementKind::Pins(Pin::Setting),
        _ => StatementKind::Set { name, value },
    }
}

/// Whether the server may cut this identifier at its limit of 63 bytes. A byte that is not ASCII
/// may become three in the server's encoding.
fn may_be_truncated(name: &[u8]) -> bool {
    let size = |byte: &u8| if byte.is_ascii() { 1 } else { 3 };
    name.iter().map(size).sum::<usize>() > 63
}

/// Whether a search path begins with `pg_temp`.
fn begins_with_pg_temp(path: &[u8]) -> bool {
    let name = path.trim_ascii_start();
    let name = name.strip_prefix(b"\"").unwrap_or(name);
    name.get(..7).is_some_and(|name| name.eq_ignore_ascii_case(b"pg_temp"))
}

/// Turns a SET into a SET LOCAL.
fn make_local(said: StatementKind) -> StatementKind {
    match said {
        StatementKind::Set { name, value } => StatementKind::SetLocal { name, value },
        said => said,
    }
}

/// Searches the whole statement for anything that creates or removes session state.
fn find_session_state(words: &[Token]) -> StatementKind {
    if creates_temp_object(words) {
        return StatementKind::Pins(Pin::Temporary);
    }
    if words[0].is_keyword("declare")
        && words
            .windows(2)
            .any(|two| two[0].is_keyword("with") && two[1].is_keyword("hold"))
    {
        return StatementKind::Pins(Pin::HeldCursor);
    }
    if words.iter().any(is_session_lock) {
        return StatementKind::Pins(Pin::AdvisoryLock);
    }
    if words.iter().any(keeps_session_state) {
        return StatementKind::Pins(Pin::Function);
    }
    if words.iter().any(is_pg_settings) && has_keyword(words, "update") {
        return StatementKind::Pins(Pin::Setting);
    }
    let notifies = words.iter().any(|token| token.is_name("pg_notify"));
    let sets = |token: &Token| token.is_name("set_config") || token.is_name("setseed");
    if words.iter().any(sets) {
        // A statement has only one class, and a notification must not be missed.
        return if !notifies && sets_only_locally(words) {
            StatementKind::SetLocalUnseen
        } else {
            StatementKind::Pins(Pin::Setting)
        };
    }
    let unlocks = |token: &Token| token.is_keyword("pg_advisory_unlock_all");
    if words[0].is_keyword("select") && words.len() == 4 && unlocks(&words[1]) {
        return StatementKind::Unpins(Pin::AdvisoryLock);
    }
    if notifies {
        return StatementKind::Notify;
    }
    let may_unlock = |token: &Token| token.has_name_prefix("pg_advisory_unlock");
    if words.iter().any(may_unlock) {
        return StatementKind::MayUnpin(Pin::AdvisoryLock);
    }
    StatementKind::Other
}

/// Whether the statement has `CREATE … TEMP`, `INTO TEMP` or `pg_temp.`. A column named `temp` does
/// not count.
fn creates_temp_object(words: &[Token]) -> bool {
    const SCOPE: [&str; 4] = ["or", "replace", "local", "global"];
    let is_temporary = |rest: &[Token]| {
        let kind = rest.iter().find(|token| !token.is_any_keyword(&SCOPE));
        kind.is_some_and(|kind| kind.is_any_keyword(&["temp", "temporary"]))
    };
    // EXPLAIN ANALYZE runs the CREATE.
    let create = if words[0].is_keyword("explain") {
        words.iter().position(|token| token.is_keyword("create"))
    } else {
        words[0].is_keyword("create").then_some(0)
    };
    let into = words.iter().position(|token| token.is_keyword("into"));
    let selects_into = !words[0].is_keyword("insert") && !words[0].is_keyword("merge");
    create.is_some_and(|at| is_temporary(&words[at + 1..]))
        || (selects_into && into.is_some_and(|at| is_temporary(&words[at + 1..])))
        || words
            .windows(2)
            .any(|two| two[0].is_name("pg_temp") && two[1] == Token::Sign(b'.'))
}

/// The pin that a DO block needs, judging by the words of its body. Dynamic SQL may leave any state.
fn pin_for_do_block(rest: &[Token]) -> Option<Pin> {
    let is_language = |at: usize| at > 0 && rest[at - 1].is_keyword("language");
    let body = rest.iter().enumerate().find_map(|(at, token)| match token {
        Token::Text(body) if !is_language(at) => Some(body),
        _ => None,
    });
    let Some(Ok(words)) = body.map(|body| tokenize(body, true)) else {
        return Some(Pin::Unreadable);
    };
    (0..words.len()).find_map(|at| {
        let word = &words[at];
        let begins = at.checked_sub(1).is_none_or(|before| {
            let before = &words[before];
            *before == Token::Sign(b';') || before.is_any_keyword(&["begin", "then", "else", "loop"])
        });
        if word.is_any_keyword(&["temp", "temporary"]) || word.is_name("pg_temp") {
            Some(Pin::Temporary)
        } else if is_session_lock(word) {
            Some(Pin::AdvisoryLock)
        } else if word.is_name("set_config")
            || is_pg_settings(word)
            || (begins && word.is_any_keyword(&["set", "reset"]))
        {
            Some(Pin::Setting)
        } else if begins && word.is_keyword("listen") {
            Some(Pin::Listen)
        } else if begins && word.is_keyword("load") {
            Some(Pin::Library)
        } else {
            word.is_keyword("execute").then_some(Pin::Function)
        }
    })
}

/// Whether this names `pg_settings`. An UPDATE of that view changes a setting.
fn is_pg_settings(token: &Token) -> bool {
    token.is_name("pg_settings")
}

fn is_session_lock(token: &Token) -> bool {
    token.has_name_prefix("pg_advisory_lock") || token.has_name_prefix("pg_try_advisory_lock")
}

/// Functions that keep state in the session until it is ended explicitly: a connection, a backup, a
/// replication origin or a temporary slot.
const KEEPERS: [&str; 7] = [
    "dblink_connect",
    "dblink_connect_u",
    "pg_backup_start",
    "pg_start_backup",
    "pg_replication_origin_session_setup",
    "pg_create_logical_replication_slot",
    "pg_create_physical_replication_slot",
];

fn keeps_session_state(token: &Token) -> bool {
    let may = token.has_name_prefix("dblink_c") || token.has_name_prefix("pg_");
    may && KEEPERS.iter().any(|name| token.is_name(name))
}

/// Whether this token in a SELECT list may change the session or send a notification.
fn may_change_session(token: &Token) -> bool {
    const NAMES: [&str; 4] = ["set_config", "setseed", "pg_notify", "pg_settings"];
    is_session_lock(token)
        || token.has_name_prefix("pg_advisory_unlock")
        || keeps_session_state(token)
        || token.is_name("pg_temp")
        || NAMES.iter().any(|name| token.is_name(name))
}

fn classify_discard(rest: &[Token]) -> StatementKind {
    match rest {
        [what] if what.is_keyword("all") => StatementKind::DiscardAll,
        [what] if what.is_any_keyword(&["temp", "temporary"]) => StatementKind::Unpins(Pin::Temporary),
        _ => StatementKind::Other,
    }
}

fn classify_deallocate(rest: &[Token]) -> StatementKind {
    let rest = match rest {
        [first, rest @ ..] if first.is_keyword("prepare") && !rest.is_empty() => rest,
        rest => rest,
    };
    match rest {
        [all] if all.is_keyword("all") => StatementKind::Deallocate(None),
        [name] => name
            .name()
            .map_or(StatementKind::Other, |name| StatementKind::Deallocate(Some(name))),
        _ => StatementKind::Other,
    }
}

fn has_keyword(words: &[Token], word: &str) -> bool {
    words.iter().any(|token| token.is_keyword(word))
}

fn last_identifier(words: &[Token]) -> Option<Vec<u8>> {
    words.last().and_then(Token::name)
}
