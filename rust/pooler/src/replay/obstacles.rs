//! Refuses a unit that relies on something which ended with its server.
//!
//! In the *gap* between the loss and the replay, the unit holds no lock and no snapshot, and others
//! go on. Equal answers don't show that: a lock answers the same after somebody else has had it.
//! A block that has only read counts as one that began after the gap.
//!
//! Rule: only statements with an answer count. One without any may still have been on its way.

use std::collections::BTreeSet;

use flightmode_wire::client::{FromClient, StatementOrPortal};
use flightmode_wire::frame::HEADER;

use super::effects::{Effects, is_tag_of_write};
use super::reason::NoReplayReason;
use super::recording::Exchange;
use super::script::ReplayScript;
use super::steps::{AnswerState, RecordedStep, list_steps};
use crate::lexer::Token;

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
pub fn find_obstacle(script: &ReplayScript, effects: Effects, keeps_snapshot: bool) -> Option<NoReplayReason> {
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
    let unfinished = || list_steps(&script.exchanges).is_some_and(is_unfinished);
    let mut answers = script.exchanges.iter().flat_map(Exchange::answers);
    if answers.any(|answer| answer[0] == b'C' && is_tag_of_write(&answer[HEADER..])) {
        return Some(NoReplayReason::Strict);
    }
    (effects.find_obstacle()).or_else(|| unfinished().then_some(NoReplayReason::Snapshot))
}

fn raises_isolation(words: &[Token]) -> bool {
    let raises =
        |word: &Token| word.is_any_keyword(&["repeatable", "serializable"]) || word.is_name("transaction_isolation");
    words.iter().any(raises)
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
