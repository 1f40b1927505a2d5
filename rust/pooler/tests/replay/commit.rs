//! The answer to a commit reaches the session whole, or not at all.

use bytes::BytesMut;
use flightmode_pooler::replay::commit::{
    answer_to, is_one_statement, Commit, Kind, Progress, Refusal, Token,
};
use flightmode_wire::frame::Talker;

use crate::wire::{bare, done, error, group, message, query, ready, report, row, tags};

const MICROS: i64 = 0x0102_0304_0506_0708;

fn sent(kind: Kind, request: &[u8], is_prepared: bool) -> (Commit, Vec<u8>) {
    let (mut commit, mut out) = (Commit::default(), Vec::new());
    let token = Token {
        micros: MICROS,
        origin: 1,
        database: 5,
        is_prepared,
    };
    commit.send(kind, token, request, &mut out);
    (commit, out)
}

fn write() -> Commit {
    sent(Kind::Alone, &query("INSERT"), true).0
}

/// The answer to the token's statement, and then `rest`.
fn output(rest: &[Vec<u8>]) -> Vec<u8> {
    [bare("2"), row(&[b""]), done("SELECT 1"), rest.concat()].concat()
}

fn feed(commit: &mut Commit, bytes: &[u8], seen: &mut BytesMut) -> Progress {
    let from = seen.len();
    seen.extend_from_slice(bytes);
    commit.sift(seen, from)
}

fn sifted(commit: &mut Commit, bytes: &[u8]) -> (Progress, Vec<u8>) {
    let mut seen = BytesMut::new();
    (feed(commit, bytes, &mut seen), seen.to_vec())
}

fn rows() -> Vec<u8> {
    [message(b'T', b"\0\0"), row(&[b"7"]), done("INSERT 0 1")].concat()
}

#[test]
fn the_token_comes_first_in_the_group_of_the_commit() {
    for (kind, request, is_prepared, expected) in [
        (Kind::Commit, query("COMMIT"), false, "CCPBEPBDES"),
        (Kind::Commit, group("COMMIT"), true, "BEPBES"),
        (Kind::Alone, query("INSERT"), true, "BEPBDEHS"),
        (Kind::Alone, group("INSERT"), true, "BEPBEHS"),
    ] {
        let (commit, out) = sent(kind, &request, is_prepared);
        assert_eq!(tags(Talker::Client, &out), expected);
        assert!(out.windows(8).any(|part| part == MICROS.to_be_bytes()));
        let (in_flight, token) = commit.in_flight().unwrap();
        assert_eq!((in_flight, token.micros), (kind, MICROS));
    }
}

#[test]
fn output_that_is_cut_at_any_byte_gives_the_same_answer() {
    let all = output(&[bare("12"), rows(), ready(b'I')]);
    let answer = [rows(), ready(b'I')].concat();
    for cut in 0..all.len() {
        let mut commit = write();
        assert_eq!(sifted(&mut commit, &all[..cut]), (Progress::Waits, vec![]));
        let is_whole = cut >= all.len() - ready(b'I').len();
        assert_eq!(commit.answer(), is_whole.then(|| answer.clone()), "{cut}");
        assert_eq!(
            sifted(&mut commit, &all[cut..]),
            (Progress::Over, answer.clone())
        );
        assert!(commit.in_flight().is_none());
    }
}

#[test]
fn the_last_output_of_a_lost_server_completes_the_answer() {
    let all = output(&[bare("12"), rows(), ready(b'I')]);
    for cut in 0..all.len() {
        let mut commit = write();
        sifted(&mut commit, &all[..cut]);
        commit.on_last_output(&all[cut..]);
        assert_eq!(commit.answer(), Some([rows(), ready(b'I')].concat()));
    }
}

#[test]
fn a_refused_token_shows_the_session_nothing() {
    for (code, why) in [
        ("42501", Refusal::Lasting),
        ("57014", Refusal::Once),
        ("22P02", Refusal::Slot),
    ] {
        let found = sifted(
            &mut write(),
            &[bare("2"), error(code), ready(b'I')].concat(),
        );
        assert_eq!(found, (Progress::Refused(why), vec![]));
    }
}

#[test]
fn a_failed_commit_takes_the_tag_from_a_query_but_not_from_a_group() {
    let (answer, end) = ([bare("12"), done("X")], [error("23503"), ready(b'I')]);
    let mut commit = sent(Kind::Alone, &group("INSERT"), true).0;
    sifted(&mut commit, &output(&[answer.concat(), end[0].clone()]));
    assert_eq!(commit.answer(), None);
    assert_eq!(
        sifted(&mut commit, &end[1]).1,
        [answer, end.clone()].concat().concat()
    );
    let seen = sifted(&mut write(), &output(&[bare("12"), rows(), end.concat()])).1;
    assert_eq!(tags(Talker::Server, &seen), "TDEZ");
}

#[test]
fn a_notice_passes_at_once_and_what_follows_the_answer_stays() {
    let (notice, mut commit) = (report(b'N', "NOTICE", "00000", "hello"), write());
    let front = output(&[bare("12"), notice.clone(), rows()]);
    assert_eq!(
        sifted(&mut commit, &front),
        (Progress::Waits, notice.clone())
    );
    let seen = sifted(&mut commit, &[ready(b'I'), notice[..7].to_vec()].concat()).1;
    assert_eq!(seen, [rows(), ready(b'I'), notice[..7].to_vec()].concat());
}

#[test]
fn a_long_answer_flows_but_its_tag_waits_for_the_commit() {
    for (length, count) in [(1000, 300), (300_000, 2)] {
        let front = [
            message(b'T', b"\0\0"),
            row(&[&vec![b'x'; length]]).repeat(count),
        ]
        .concat();
        let (mut commit, mut seen) = (write(), BytesMut::new());
        for part in output(&[bare("12"), front.clone(), done("X")]).chunks(4099) {
            assert_eq!(feed(&mut commit, part, &mut seen), Progress::Waits);
        }
        assert!(seen == front && commit.is_partly_seen() && commit.answer().is_none());
        let end = [done("X"), ready(b'I')].concat();
        assert_eq!(sifted(&mut commit, &ready(b'I')), (Progress::Over, end));
    }
}

#[test]
fn the_answer_to_a_commit_is_known_without_its_server() {
    let end = [done("COMMIT"), ready(b'I')].concat();
    assert_eq!(answer_to(&query("END"), b"COMMIT"), end);
    let commit = sent(Kind::Commit, &group("END"), true).0;
    assert_eq!(commit.answer(), Some([bare("12"), end].concat()));
    assert!(is_one_statement(&group("END")) && is_one_statement(&query("END")));
    assert!(!is_one_statement(&group("END").repeat(2)));
    assert!(!is_one_statement(
        group("END").strip_suffix(&bare("S")[..]).unwrap()
    ));
}
