//! The cipher, and a bounded fuzzer for the parsers. `FLIGHTMODE_FUZZ_SECONDS` makes it run longer.

use std::fs;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::{Config, TestRunner};

use super::{SEGMENT, Scratch, build_header, build_piece, check_pieces, write_log};
use crate::cipher::LogSecret;
use crate::header::Header;
use crate::message::{Control, Inbox, Message, Progress, Start};
use crate::order::Order;
use crate::piece::Piece;
use crate::store::{Store, read_logs};

type Damage = (Vec<(Index, u8)>, Option<Index>);

fn spoil(bytes: &[u8], (changes, cut): &Damage) -> Vec<u8> {
    let mut spoiled = bytes.to_vec();
    for (at, value) in changes {
        spoiled[at.index(bytes.len())] = *value;
    }
    spoiled.truncate(cut.map_or(bytes.len(), |cut| cut.index(bytes.len())));
    spoiled
}

/// Calls `check` with many damaged forms of `bytes`.
fn fuzz(bytes: &[u8], check: impl Fn(&[u8])) {
    let seconds = std::env::var("FLIGHTMODE_FUZZ_SECONDS").map_or(0, |text| text.parse().unwrap());
    let deadline = Instant::now() + Duration::from_secs(seconds) / 4;
    let value = prop_oneof![any::<u8>(), b'0'..=b'9'];
    let damage = (
        prop::collection::vec((any::<Index>(), value), 0..3),
        any::<Option<Index>>(),
    );
    loop {
        let mut runner = TestRunner::new(Config {
            failure_persistence: None,
            ..Config::default()
        });
        let outcome = runner.run(&damage, |damage| {
            check(&spoil(bytes, &damage));
            Ok(())
        });
        outcome.unwrap();
        if Instant::now() >= deadline {
            return;
        }
    }
}

#[test]
fn a_piece_opens_only_unchanged_in_its_place_and_log() {
    let (header, wal) = (build_header(1, 1, ""), b"a known row ".repeat(20));
    let secret = LogSecret::derive(b"secret", header.as_bytes());
    let piece = secret.create_sealer().unwrap().seal(SEGMENT, &wal);
    assert_eq!(secret.open(&piece).unwrap(), wal);
    assert_ne!(secret.create_sealer().unwrap().seal(SEGMENT, &wal).sealed, piece.sealed);
    assert!(LogSecret::derive(b"another", header.as_bytes()).open(&piece).is_err());
    assert!(
        LogSecret::derive(b"secret", build_header(2, 1, "").as_bytes())
            .open(&piece)
            .is_err()
    );
    assert!(
        secret
            .open(&Piece {
                start: 0,
                ..piece.clone()
            })
            .is_err()
    );
    fuzz(&piece.encode(), |bytes| {
        let opens = Piece::parse(bytes).is_ok_and(|spoiled| secret.open(&spoiled).is_ok());
        assert_eq!(opens, bytes == piece.encode());
    });
}

#[test]
fn messages_arrive_byte_by_byte_and_no_damage_causes_a_panic() {
    let messages: [Message; 4] = [
        Control::Start(Start::Begin(SEGMENT)).into(),
        Message::Piece(build_piece(SEGMENT)),
        Control::Flushed(Progress::default()).into(),
        Control::Refused("full".into()).into(),
    ];
    let parse = |bytes: &[u8]| {
        let (mut inbox, mut found) = (Inbox::default(), Vec::new());
        for byte in bytes {
            inbox.add(&[*byte]);
            found.extend(inbox.take_message().ok()?);
        }
        Some(found)
    };
    let bytes: Vec<u8> = messages.iter().flat_map(Message::encode).collect();
    assert_eq!(parse(&bytes).unwrap(), messages);
    fuzz(&bytes, |bytes| {
        assert!(parse(bytes).is_none_or(|found| found.len() <= messages.len()));
    });
}

#[test]
fn a_segment_with_a_fork_has_the_new_timeline_s_name() {
    let text = build_header(1, 4, "1\t0/180000\tx\n\n3\t1/0\tx\n");
    let header = Header::parse(text.as_bytes()).unwrap();
    let names = [SEGMENT - 1, SEGMENT, 1 << 32].map(|at| header.segment_name(at));
    let expected = [
        "000000010000000000000000",
        "000000030000000000000001",
        "000000040000000100000000",
    ];
    assert_eq!(names, expected);
    fuzz(text.as_bytes(), |bytes| {
        if let Ok(spoiled) = Header::parse(bytes) {
            assert_eq!(spoiled.segment_name(SEGMENT).len(), 24);
        }
    });
}

#[test]
fn a_damaged_file_gives_only_true_pieces() {
    let dir = Scratch::create();
    write_log(
        &mut Store::new(&dir.0, None),
        &build_header(1, 1, ""),
        Start::Begin(0),
        SEGMENT,
    );
    let path = dir.0.join("0000000001/0000000000000000.pieces");
    let whole = fs::read(&path).unwrap();
    fuzz(&whole, |bytes| {
        fs::write(&path, bytes).unwrap();
        let log = read_logs(&dir.0).unwrap().pop().unwrap();
        check_pieces(&log);
        assert!(log.end() == SEGMENT || bytes != whole);
    });
}

#[test]
fn a_witness_can_t_put_control_characters_on_a_terminal() {
    let error = Message::from(Control::Refused("a\x1b[2Jb\n".into())).into_error();
    assert_eq!(error.to_string(), "a[2Jb");
}

#[test]
fn an_order_can_t_put_lines_on_a_socket() {
    let dir = Scratch::create();
    let path = dir.0.join("order");
    for (name, is_valid) in [("flightmode_wit-2", true), ("a\nstop\n", false), ("a\0user\0b", false)] {
        let order = serde_json::json!({
            "term": 1, "host": "wit", "port": 1, "application_name": name, "keep_from": 0, "is_awaited": false
        });
        fs::write(&path, order.to_string()).unwrap();
        assert_eq!(Order::read(&path).is_ok(), is_valid, "{name:?}");
    }
}
