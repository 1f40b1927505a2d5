//! Refuses a unit that relies on something which ended with its server.
//!
//! In the *gap* between the loss and the replay, the unit holds no lock and no snapshot, and others
//! go on. Equal answers don't show that: a lock answers the same after somebody else has had it.
//!
//! Rule: only statements with an answer count. One without any may still have been on its way.

use std::collections::BTreeSet;

use flightmode_wire::client::{FromClient, StatementOrPortal};

use super::generated_uuids::steps::{list_steps, AnswerState, RecordedStep};
use super::key_locks::holds_key;
use super::reason::NoReplayReason;
use super::recording::Exchange;
use super::script::ReplayScript;
use crate::lexer::Token;
use crate::routines::Routines;
use crate::row_access::{reads_tables, stores_values, takes_locks};
use crate::statement::table_locks::locks_table;
use crate::statement::Statement;

/// The first words of the statements that neither touch a table nor take a snapshot.
const CONTROL: [&str; 11] = [
    "begin",
    "start",
    "set",
    "reset",
    "show",
    "savepoint",
    "release",
    "rollback",
    "abort",
    "commit",
    "end",
];

/// Why the unit must not go on after a gap. `keeps_snapshot` says that its session's default level
/// is REPEATABLE READ or SERIALIZABLE.
pub fn find_obstacle(script: &ReplayScript, routines: &Routines, keeps_snapshot: bool) -> Option<NoReplayReason> {
    let has_answer = |one: &Exchange| one.answers().next().is_some();
    let is_answered: Vec<bool> = script.exchanges.iter().map(has_answer).collect();
    let answered = (script.statements.iter()).filter(|(at, ..)| is_answered[*at]);
    let (control, others): (Vec<_>, Vec<_>) = answered.partition(|(.., words)| words[0].is_any_keyword(&CONTROL));
    let has_parsed =
        (script.parsed_words.iter()).any(|(at, first)| is_answered[*at] && !first.is_any_keyword(&CONTROL));
    let keeps_snapshot = keeps_snapshot || control.iter().any(|(.., words)| raises_isolation(words));
    if keeps_snapshot && (has_parsed || !others.is_empty()) {
        return Some(NoReplayReason::Snapshot);
    }
    let is_unfinished = |all: Vec<RecordedStep>| has_unfinished_result(&all, script.has_commit());
    let mut found = others
        .iter()
        .filter_map(|(at, _, words)| check_statement(words, routines, !script.with_several.contains(at)));
    let unfinished = || list_steps(&script.exchanges).is_some_and(is_unfinished);
    // The new server would get that lock without its mark.
    let locks = |(_, one, words): &(usize, Statement, Vec<Token>)| {
        let mut names = words.iter().filter_map(Token::name);
        locks_table(words, &one.said) || names.any(|name| routines.hides_table_lock(&name))
    };
    (found.next())
        .or_else(|| unfinished().then_some(NoReplayReason::Snapshot))
        .or_else(|| script.statements.iter().any(locks).then_some(NoReplayReason::Locks))
}

/// The most that a unit's answered statements have locked by the way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HeldLocks {
    Nothing,
    /// Tables that they have read. Only a lock that takes an ID waits for those.
    Reads,
    /// Tables that they have written. `LOCK … IN SHARE MODE` waits too, and leaves no trace.
    Tables,
    /// Keys too (see `key_locks`).
    Keys,
}

/// Finds what the replay must ask about, once it has those locks again (see `xid_horizon`).
pub fn find_held_locks(script: &ReplayScript, routines: &Routines) -> HeldLocks {
    let count_ends = |one: &Exchange| {
        let ends = one.answers().filter(|raw| matches!(raw[0], b'C' | b'E'));
        if one.is_over {
            usize::MAX
        } else {
            ends.count()
        }
    };
    let mut ends: Vec<usize> = script.exchanges.iter().map(count_ends).collect();
    let mut most = HeldLocks::Nothing;
    for (at, _, words) in &script.statements {
        if ends[*at] == 0 {
            break;
        } else if holds_key(words, routines) {
            return HeldLocks::Keys;
        } else if words[0].is_any_keyword(&CONTROL) {
            // It touches no table.
        } else if may_write(words, routines) {
            most = HeldLocks::Tables;
        } else {
            most = most.max(HeldLocks::Reads);
        }
        ends[*at] -= 1;
    }
    most
}

impl HeldLocks {
    /// What the replay must ask if it can't trust the marks of table locks, because a direct
    /// connection sets none. `Keys` asks whether anybody else has taken an ID.
    pub fn without_lock_marks(self) -> Result<Self, NoReplayReason> {
        match self {
            Self::Nothing => Ok(Self::Nothing),
            Self::Reads => Ok(Self::Keys),
            Self::Tables | Self::Keys => Err(NoReplayReason::Strict),
        }
    }
}

fn may_write(words: &[Token], routines: &Routines) -> bool {
    let hidden = routines.find_access(words);
    let writes = |word: &Token| word.is_any_keyword(&["insert", "into"]);
    hidden.stores || hidden.holds || takes_locks(words) || words.iter().any(writes)
}

fn raises_isolation(words: &[Token]) -> bool {
    let raises =
        |word: &Token| word.is_any_keyword(&["repeatable", "serializable"]) || word.is_name("transaction_isolation");
    words.iter().any(raises)
}

/// Judges a statement that was answered. The rows of an UPDATE or DELETE that `is_alone` in its
/// request are left to `changed_rows`.
fn check_statement(words: &[Token], routines: &Routines, is_alone: bool) -> Option<NoReplayReason> {
    let rest = match words {
        [first, rest @ ..] if is_alone && first.is_keyword("update") => rest,
        [first, _from, rest @ ..] if is_alone && first.is_keyword("delete") => rest,
        all => all,
    };
    let hidden = routines.find_access(words);
    let reads = hidden.reads || reads_tables(rest);
    let stores = hidden.stores || stores_values(words) || words.iter().any(|word| word.is_keyword("into"));
    if words[0].is_any_keyword(&["declare", "fetch", "move"]) {
        Some(NoReplayReason::Snapshot)
    } else if hidden.holds || takes_locks(rest) {
        Some(NoReplayReason::Locks)
    } else if rest.len() < words.len() && has_storing_filter(rest, routines) {
        Some(NoReplayReason::Statement)
    } else if rest.len() < words.len() && holds_key(words, routines) {
        // It may give a key up. ON CONFLICT DO NOTHING finds that key in the gap, without a trace.
        Some(NoReplayReason::Locks)
    } else {
        // It would store what others have committed after its answer.
        (reads && stores).then_some(NoReplayReason::Snapshot)
    }
}

/// Whether a WHERE clause calls a function that stores something. `changed_rows` would call it too.
fn has_storing_filter(words: &[Token], routines: &Routines) -> bool {
    let pairs = words.windows(2).skip_while(|pair| !pair[0].is_keyword("where"));
    let mut calls = pairs.filter(|pair| pair[1] == Token::Sign(b'('));
    calls.any(|call| stores_values(call) || routines.find_access(call).stores)
}

/// Whether the client may get more rows of a result that has begun. They belong to its snapshot.
fn has_unfinished_result(steps: &[RecordedStep], commits: bool) -> bool {
    let mut portals = BTreeSet::new();
    for step in steps.iter().filter(|step| step.state != AnswerState::Skipped) {
        let is_open = step.state == AnswerState::Open;
        if is_open && (step.has_answer_tag(b'D') || step.has_answer_tag(b'C')) {
            return true;
        }
        let ended: &[u8] = match step.request {
            FromClient::Bind(bind) if step.has_answer_tag(b'2') => {
                portals.insert(bind.portal);
                continue;
            }
            FromClient::Execute { portal, .. } if is_open && portals.contains(portal) => {
                return true;
            }
            FromClient::Execute { portal, .. } if !step.has_answer_tag(b's') => portal,
            FromClient::Close(StatementOrPortal::Portal(portal)) if !is_open => portal,
            FromClient::Bind(bind) if bind.portal.is_empty() => b"",
            FromClient::Query(_) => b"",
            _ => continue,
        };
        portals.remove(ended);
    }
    !commits && !portals.is_empty()
}
