//! Each answer belongs to one request, and each row to one statement.

use flightmode_pooler::replay::generated_uuids::steps::{collect_returned_rows, list_steps, AnswerState};
use flightmode_pooler::replay::recording::Recording;

use crate::wire::{bare, bind, done, error, execute, group, query, ready, recording, row};

fn states(recording: &Recording) -> Option<String> {
    let letter = |state| match state {
        AnswerState::Answered => 'a',
        AnswerState::Skipped => 's',
        AnswerState::Open => 'o',
    };
    let all = list_steps(&recording.exchanges()?)?;
    Some(all.iter().map(|step| letter(step.state)).collect())
}

/// The first value of each row of the statement at this step, and whether that is all.
fn rows(recording: &Recording, at: usize) -> Option<(Vec<u8>, bool)> {
    let found = collect_returned_rows(&list_steps(&recording.exchanges()?)?[at..])?;
    let firsts = found.rows.iter().flat_map(|row| row[0].unwrap());
    Some((firsts.copied().collect(), found.is_whole))
}

#[test]
fn an_error_skips_the_rest_of_its_group_also_in_a_later_exchange() {
    let failed = ([bind("", "s"), bare("H")].concat(), error("22012"));
    let rest = ([execute(""), query("x"), bare("S")].concat(), ready(b'E'));
    let next = (query("y"), [error("25P02"), ready(b'E')].concat());
    let open = Some((query("z"), vec![]));
    assert_eq!(states(&recording(&[failed, rest, next], open)).unwrap(), "asssaao");
}

#[test]
fn everything_after_a_partial_answer_is_open() {
    let seen = [bare("12"), row(&[b"7"])].concat();
    let recording = recording(&[], Some(([group("a"), bare("H")].concat(), seen)));
    assert_eq!(states(&recording).unwrap(), "aaooo");
    assert_eq!(rows(&recording, 1), Some((b"7".to_vec(), false)));
}

#[test]
fn answers_that_do_not_fit_are_refused() {
    for seen in [done("X"), [ready(b'T'), ready(b'T')].concat()] {
        assert_eq!(states(&recording(&[(query("a"), seen)], None)), None);
    }
}

#[test]
fn a_suspended_portal_collects_its_rows_across_exchanges() {
    let sent = [bind("p", "s"), bind("q", "s"), execute("q"), execute("p"), bare("S")];
    let seen = [
        bare("22"),
        row(&[b"1"]),
        bare("s"),
        row(&[b"2"]),
        bare("s"),
        ready(b'T'),
    ];
    let more = [row(&[b"3"]), done("INSERT 0 1"), ready(b'T')].concat();
    let later = ([execute("p"), bare("S")].concat(), more);
    let recording = recording(&[(sent.concat(), seen.concat()), later], None);
    assert_eq!(rows(&recording, 0), Some((b"23".to_vec(), true)));
    assert_eq!(rows(&recording, 1), Some((b"1".to_vec(), false)));
}

#[test]
fn a_new_bind_ends_the_rows_of_its_portal_and_a_failure_has_none() {
    let answer = |value, end| [bare("12"), row(&[value]), end, ready(b'T')].concat();
    let all = [(b"1", bare("s")), (b"2", error("23505"))];
    let recording = recording(&all.map(|(value, end)| (group("a"), answer(value, end))), None);
    assert_eq!(rows(&recording, 1), Some((b"1".to_vec(), false)));
    assert_eq!(rows(&recording, 5), None);
}
