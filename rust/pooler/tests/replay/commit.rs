//! The answer to a commit is held until it is over, and is completed only where nothing is lost.

use flightmode_pooler::pending_replies::RequestKind::{self, Bind, Close, DescribePortal, Execute, Parse, Query, Sync};
use flightmode_pooler::replay::commit::{HeldAnswer, build_end_answer, complete_answer, scan_answer};
use flightmode_pooler::replay::receipt::Receipt;
use flightmode_wire::frame::Peer;

use crate::wire::{bare, done, error, message, ready, report, row, tags};

const GROUP: &[RequestKind] = &[Parse, Bind, DescribePortal, Execute, Sync];

fn rows() -> Vec<u8> {
    [message(b'T', &[0, 0]), row(&[b"1"]), row(&[b"2"])].concat()
}

fn complete(owed: &[RequestKind], held: &[u8], messages: usize) -> Option<Vec<u8>> {
    let tag = Some("UPDATE 2".to_owned());
    complete_answer(
        owed,
        held,
        &Receipt {
            messages,
            tag,
            has_lost_state: false,
        },
    )
}

#[test]
fn rows_wait_for_the_commit_but_an_error_or_a_notice_does_not() {
    let after = |last: &[u8]| scan_answer(&[&rows(), last].concat(), 0, 1, 999);
    let farewells = [
        message(b'N', b"Rquickdie\0\0"),
        message(b'N', b"RSyncRepWaitForLSN\0\0"),
    ];
    for last in [done("UPDATE 2"), error("23505")[..9].to_vec()]
        .iter()
        .chain(&farewells)
    {
        assert_eq!(after(last), HeldAnswer::From(0));
    }
    for last in [ready(b'I'), error("23505"), report(b'N', "NOTICE", "57P01", "hello")] {
        assert_eq!(after(&last), HeldAnswer::From(rows().len() + last.len()));
    }
    assert_eq!(
        after(&report(b'E', "FATAL", "57P01", "bye")),
        HeldAnswer::Void(0..rows().len())
    );
}

#[test]
fn in_a_pipeline_only_the_unfinished_answer_waits_and_of_a_long_one_its_tag() {
    let first = [rows(), done("UPDATE 2"), ready(b'I')].concat();
    let output = [first.clone(), rows(), done("UPDATE 2")].concat();
    assert_eq!(scan_answer(&output, 0, 2, 999), HeldAnswer::From(first.len()));
    assert_eq!(
        scan_answer(&output, 0, 2, 9),
        HeldAnswer::From(first.len() + rows().len())
    );
    assert_eq!(scan_answer(&output, 0, 1, 999), HeldAnswer::From(output.len()));
}

#[test]
fn an_answer_without_rows_is_made_from_the_receipt_wherever_it_was_cut() {
    for (owed, before) in [(GROUP, "12n"), (&[Query], "")] {
        let whole = [bare(before), done("UPDATE 2"), ready(b'I')].concat();
        for cut in 0..=whole.len() {
            assert_eq!(complete(owed, &whole[..cut], 0).as_ref(), Some(&whole), "{cut}");
        }
        assert_eq!(
            complete_answer(
                owed,
                &[],
                &Receipt {
                    messages: 0,
                    tag: None,
                    has_lost_state: false
                }
            ),
            None
        );
    }
}

#[test]
fn an_answer_with_rows_needs_all_that_was_sent_before_the_commit() {
    let (tag, end) = (done("UPDATE 2"), ready(b'I'));
    for (owed, before, after) in [(GROUP, "12", end.len()), (&[Query], "", tag.len() + end.len())] {
        let whole = [bare(before), rows(), tag.clone(), end.clone()].concat();
        for cut in 0..=whole.len() {
            let expected = (cut >= whole.len() - after).then_some(&whole);
            assert_eq!(complete(owed, &whole[..cut], 3).as_ref(), expected, "{cut}");
        }
    }
    assert_eq!(complete(&[Query], &error("57014"), 0), None);
}

#[test]
fn only_the_replies_of_one_statement_are_made_up() {
    let made = |owed: &[RequestKind]| build_end_answer(owed, "COMMIT").map(|all| tags(Peer::Server, &all));
    assert_eq!(made(&[Close, Parse, Bind, Execute, Sync]).unwrap(), "312CZ");
    let others: [&[RequestKind]; 5] = [
        &[],
        &[Bind, Execute],
        &[Bind, Execute, Bind, Execute, Sync],
        &[Execute, Parse, Sync],
        &[Query, Query],
    ];
    for owed in others {
        assert_eq!(made(owed), None, "{owed:?}");
    }
}
