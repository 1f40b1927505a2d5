//! Tests that the fast path answers like the slow path (see `wire::round`).
//!
//! A request takes the fast path when it is sent alone, and the slow path when it follows a `Sync`.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::Ordering;
use std::time::Instant;

use flightmode_wire::client::{Bind, FromClient, Parse, StatementOrPortal};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::{ConnectionStage, FrameRules, Peer};

use crate::dice::Dice;
use crate::{Bench, opening_with, seconds};

/// One request, and how many `ReadyForQuery` it gets.
struct Step {
    said: Vec<u8>,
    ready: usize,
}

fn query(sql: &str) -> Step {
    let mut said = Vec::new();
    FromClient::Query(sql.as_bytes()).write(&mut said);
    Step { said, ready: 1 }
}

/// Runs a statement. Without `sql`, it sends no `Parse`, and uses the client's earlier statement.
fn prepared(sql: Option<&str>, statement: &[u8], described: bool) -> Step {
    let mut said = Vec::new();
    if let Some(sql) = sql {
        FromClient::Parse(Parse {
            name: statement,
            sql: sql.as_bytes(),
            types: &[],
        })
        .write(&mut said);
    }
    let bind = Bind {
        portal: b"",
        statement,
        values: &[0; 6],
    };
    let execute = FromClient::Execute {
        portal: b"",
        max_rows: 0,
    };
    let portal = FromClient::Describe(StatementOrPortal::Portal(b""));
    FromClient::Bind(bind).write(&mut said);
    if described {
        portal.write(&mut said);
    }
    execute.write(&mut said);
    FromClient::Sync.write(&mut said);
    Step { said, ready: 1 }
}

/// A random request. `blocks` allows transaction blocks, which statement pooling forbids.
fn step(dice: &mut Dice, number: usize, blocks: bool) -> Step {
    let sql = format!("select {number}");
    let unnamed = |sql| prepared(Some(sql), b"", true);
    match dice.roll(if blocks { 18 } else { 15 }) {
        0..=2 => query(&sql),
        3..=5 => unnamed(&sql),
        6 => prepared(None, b"", true),
        7 | 8 => prepared(Some(&sql), b"s", true),
        9..=11 => prepared(None, b"s", dice.roll(2) == 0),
        12 => unnamed("fail"),
        13 => query(["fail", "deallocate all", "discard all"][dice.roll(3)]),
        14 => query(&format!("set application_name = 'n{number}'")),
        15 => query(["begin", "commit", "rollback"][dice.roll(3)]),
        16 => unnamed(["begin", "commit"][dice.roll(2)]),
        _ => {
            let (mut both, second) = (query(&sql), unnamed(&sql));
            both.said.extend(second.said);
            both.ready += second.ready;
            both
        }
    }
}

/// Reads up to and including the `ready`th `ReadyForQuery`.
fn hear(stream: &mut TcpStream, ready: usize, stage: ConnectionStage) -> Vec<u8> {
    let rules = FrameRules::new(Peer::Server, stage);
    let (mut heard, mut at, mut seen) = (Vec::new(), 0, 0);
    while seen < ready {
        match rules.peek_header(&heard[at..]).expect("the protocol") {
            Some(frame) if heard.len() >= at + frame.len => {
                at += frame.len;
                seen += usize::from(frame.tag == b'Z');
            }
            _ => {
                let mut space = [0; 4096];
                let length = stream.read(&mut space).expect("an answer in time");
                assert!(length > 0, "closed");
                heard.extend_from_slice(&space[..length]);
            }
        }
    }
    assert_eq!(at, heard.len(), "nothing comes behind it");
    heard
}

fn enter(bench: &Bench, settings: &[(&'static [u8], &'static [u8])]) -> TcpStream {
    let mut stream = bench.connect();
    stream.write_all(&opening_with(settings)).expect("it listens");
    hear(&mut stream, 1, ConnectionStage::Login);
    stream
}

/// Sends the steps, and returns the answer to each.
fn play(bench: &Bench, steps: &[Step], in_one_piece: bool) -> Vec<Vec<u8>> {
    let mut stream = enter(bench, &[]);
    let mut sync = Vec::new();
    FromClient::Sync.write(&mut sync);
    let answers = steps.iter().map(|step| {
        if in_one_piece {
            stream.write_all(&step.said).expect("it is there");
            return hear(&mut stream, step.ready, ConnectionStage::Session);
        }
        stream
            .write_all(&[&sync[..], &step.said].concat())
            .expect("it is there");
        let mut heard = hear(&mut stream, step.ready + 1, ConnectionStage::Session);
        // Drop the `ReadyForQuery` of the leading Sync.
        let own = heard.iter().position(|byte| *byte == b'Z').expect("one");
        assert_eq!(own, 0);
        heard.drain(..6);
        heard
    });
    answers.collect()
}

#[test]
fn a_round_in_one_piece_is_answered_as_its_messages_are() {
    for mode in ["transaction", "session", "statement"] {
        let (bench, blocks) = (Bench::pooling(mode), mode != "statement");
        let (began, mut seed) = (Instant::now(), 0);
        while began.elapsed().as_secs_f64() < seconds() / 3.0 {
            seed += 1;
            let mut dice = Dice::new(seed);
            let steps: Vec<_> = (0..12).map(|number| step(&mut dice, number, blocks)).collect();
            let (one, other) = (play(&bench, &steps, true), play(&bench, &steps, false));
            for (number, (one, other)) in one.iter().zip(&other).enumerate() {
                let said = String::from_utf8_lossy(&steps[number].said);
                let (one, other) = (one.escape_ascii(), other.escape_ascii());
                let what = format!("{mode}, seed {seed}: {said:?}");
                assert_eq!(one.to_string(), other.to_string(), "{what}");
            }
        }
        eprintln!("{mode}: {seed} scripts, each said in both ways");
    }
}

#[test]
fn what_has_gone_to_a_server_is_not_refused_any_more() {
    let bench = Bench::pooling("statement");
    let mut stream = enter(&bench, &[]);
    for step in [prepared(Some("select 1; begin"), b"", true), query("select 2")] {
        stream.write_all(&step.said).expect("it is there");
        hear(&mut stream, 1, ConnectionStage::Session);
    }
}

#[test]
fn a_client_that_is_sent_away_leaves_its_unused_server_to_the_next() {
    let bench = Bench::pooling("statement");
    let opened = || -> usize {
        let sessions = bench.shams.iter().map(|sham| &sham.sessions);
        sessions.map(|count| count.load(Ordering::Relaxed)).sum()
    };
    drop(enter(&bench, &[]));
    let before = opened();
    for _ in 0..10 {
        let mut stream = enter(&bench, &[]);
        stream.write_all(&query("begin").said).expect("it is there");
        let mut heard = Vec::new();
        stream.read_to_end(&mut heard).expect("it ends");
        let words = String::from_utf8_lossy(&heard);
        assert!(words.contains("0A000"), "{words:?}");
    }
    // The pool may open one or two servers in advance.
    let more = opened() - before;
    assert!(more < 5, "{more} servers were opened for 10 clients");
}

/// The client's first query would be harmless if a backslash were no escape.
#[test]
fn a_text_is_read_as_the_server_reads_it_that_gets_it() {
    let bench = Bench::new();
    let hidden = r"select 'it\'s', set_config('search_path', 'evil', false) --'";
    for text in ["select 'first'", hidden, "select 'third'"] {
        let mut stream = enter(&bench, &[(b"standard_conforming_strings", b"off")]);
        stream.write_all(&query(text).said).expect("it is there");
        hear(&mut stream, 1, ConnectionStage::Session);
    }
    let texts = bench.shams[0].texts.lock().expect("nobody fails with it");
    let at = |text: &str| texts.iter().position(|(_, heard)| heard == text);
    let (set, third) = (at(hidden).expect("it came"), at("select 'third'").expect("too"));
    let is_undone = texts[set..third]
        .iter()
        .any(|(_, heard)| heard.contains("RESET \"search_path\""));
    assert!(texts[set].0 != texts[third].0 || is_undone, "{texts:?}");
}

/// A COMMIT that reached no server has a known outcome, even if it arrives together with the
/// server's error.
#[test]
fn a_commit_behind_its_servers_farewell_was_surely_rolled_back() {
    let bench = Bench::new();
    let mut farewell = Vec::new();
    ErrorFields::new("FATAL", "57P01", "stopped").write_error(&mut farewell);
    for number in 0..20 {
        let mut stream = enter(&bench, &[]);
        let write = format!("insert {number}");
        for sql in ["begin", &write] {
            stream.write_all(&query(sql).said).expect("it is there");
            hear(&mut stream, 1, ConnectionStage::Session);
        }
        let found = bench.shams.iter().find_map(|sham| {
            let texts = sham.texts.lock().expect("nobody fails with it");
            let session = texts.iter().find(|(_, text)| *text == write)?.0;
            let streams = sham.streams.lock().expect("nobody fails with it");
            streams.get(&session)?.upgrade()
        });
        let server = found.expect("one of them has it");
        (&*server).write_all(&farewell).expect("it is there");
        server.shutdown(Shutdown::Both).expect("it was open");
        stream.write_all(&query("commit").said).expect("it is there");
        let heard = hear(&mut stream, 1, ConnectionStage::Session);
        let words = String::from_utf8_lossy(&heard);
        assert!(words.contains("40001"), "{number}: {words:?}");
    }
}
