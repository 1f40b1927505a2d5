//! Each answer belongs to one request.

use flightmode_pooler::replay::recording::Recording;
use flightmode_pooler::replay::steps::{AnswerState, list_steps};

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
}

#[test]
fn answers_that_do_not_fit_are_refused() {
    for seen in [done("X"), [ready(b'T'), ready(b'T')].concat()] {
        assert_eq!(states(&recording(&[(query("a"), seen)], None)), None);
    }
}
