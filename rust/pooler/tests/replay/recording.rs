//! A recording has all of its unit or nothing, and gives its memory back.

use std::rc::Rc;

use flightmode_pooler::replay::recording::{MOST, MOST_IN_ALL, Recording, SharedByteCount};

use crate::wire::{done, error, message, query, recording, report};

#[test]
fn exchanges_end_where_no_reply_is_outstanding() {
    let mut recording = Recording::new(SharedByteCount::default());
    recording.on_received(b"before the unit");
    for (sent, seen) in [(b"a", b"1"), (b"b", b"2")] {
        recording.on_sent(sent);
        recording.on_received(seen);
    }
    recording.end_exchange();
    recording.end_exchange();
    recording.on_sent(b"c");
    recording.on_received(b"3");
    let all = recording.exchanges().unwrap();
    let all: Vec<_> = all.iter().map(|one| (one.sent, one.seen, one.is_over)).collect();
    assert_eq!(all, [(&b"ab"[..], &b"12"[..], true), (b"c", b"3", false)]);
}

#[test]
fn an_error_is_an_answer_but_a_notice_or_the_end_of_the_session_is_not() {
    let seen = [
        report(b'N', "NOTICE", "00000", "hello"),
        done("SET"),
        message(b'S', b"a\0b\0"),
        error("22012"),
        report(b'E', "FATAL", "57P01", "bye"),
    ];
    let recording = recording(&[], Some((query("x"), seen.concat())));
    let answers: Vec<_> = recording.exchanges().unwrap()[0].answers().collect();
    assert_eq!(answers, [&seen[1], &seen[3]]);
}

#[test]
fn one_byte_too_many_gives_the_recording_up_until_the_next_unit() {
    let used = SharedByteCount::default();
    let mut recording = Recording::new(Rc::clone(&used));
    recording.on_sent(&vec![0; MOST - 1]);
    recording.on_received(b"1");
    recording.end_exchange();
    assert!(recording.exchanges().is_some() && used.get() == MOST);
    recording.on_sent(b"2");
    recording.on_sent(b"3");
    assert!(recording.exchanges().is_none() && used.get() == 0);
    assert!(!recording.is_empty());
    recording.clear();
    assert!(recording.is_empty() && recording.exchanges().unwrap().is_empty());
}

#[test]
fn all_tapes_share_one_limit_and_a_dropped_one_gives_its_share_back() {
    let used = SharedByteCount::default();
    used.set(MOST_IN_ALL - 3);
    let [mut first, mut second] = [(); 2].map(|()| Recording::new(Rc::clone(&used)));
    first.on_sent(b"ab");
    second.on_sent(b"cd");
    assert!(first.exchanges().is_some() && second.exchanges().is_none());
    drop((first, second));
    assert_eq!(used.get(), MOST_IN_ALL - 3);
}
