//! Only one transaction block of known statements may run again.

use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::recording::Recording;
use flightmode_pooler::replay::script::{PreparedSql, PreparedSqlMap, ReplayScript, find_unparsed_names};

use crate::wire::{bare, bind, done, error, group, parse, query, ready, recording};

/// A recording with answered queries, and perhaps a request in flight.
fn unit(answered: &[&str], open: Option<Vec<u8>>) -> Recording {
    let exchange = |sql: &&str| (query(sql), [done("X"), ready(b'T')].concat());
    let over: Vec<_> = answered.iter().map(exchange).collect();
    recording(&over, open.map(|sent| (sent, Vec::new())))
}

fn read(recording: &Recording) -> ReplayScript<'_> {
    static NONE: PreparedSqlMap = PreparedSqlMap::new();
    ReplayScript::from_recording(recording, &NONE, true).unwrap()
}

fn exclusion(sql: &str) -> Option<NoReplayReason> {
    read(&unit(&["BEGIN", sql], None)).find_exclusion()
}

#[test]
fn statements_that_stay_inside_their_transaction_may_run_again() {
    for sql in [
        "(SELECT 1)",
        "WITH x AS (SELECT) UPDATE t SET a = 'DROP'",
        "SAVEPOINT a; ROLLBACK TO a",
        "SET LOCAL search_path = a",
    ] {
        assert_eq!(exclusion(sql), None, "{sql}");
    }
}

#[test]
fn any_other_statement_is_excluded_wherever_it_stands() {
    for sql in [
        "SELECT 1; DROP TABLE t",
        "/* select */ CALL p()",
        "DO 'x'",
        "COPY t FROM STDIN",
        "LISTEN a",
        "SELECT pg_advisory_lock(1)",
        "DECLARE c CURSOR WITH HOLD FOR SELECT 1",
    ] {
        assert_eq!(exclusion(sql), Some(NoReplayReason::Statement), "{sql}");
    }
}

#[test]
fn a_transaction_opts_out_however_it_spells_the_setting() {
    for sql in [
        "SET LOCAL Flightmode.Replay = off",
        "SET LOCAL \"flightmode\" . replay = off",
        "SELECT set_config('flightmode.replay', 'off', true)",
    ] {
        assert_eq!(exclusion(sql), Some(NoReplayReason::OptedOut), "{sql}");
    }
}

#[test]
fn only_a_lone_request_at_the_end_may_end_the_block() {
    let is_one = |answered: &[&str], open| read(&unit(answered, open)).is_in_one_block();
    assert!(is_one(&["BEGIN", "SELECT 1"], None));
    assert!(is_one(&["BEGIN"], Some(group("COMMIT"))));
    assert!(is_one(&[], Some(query("BEGIN; SELECT 1"))));
    assert!(!is_one(&["SELECT 1", "BEGIN"], None));
    assert!(!is_one(&["BEGIN", "COMMIT; BEGIN"], None));
    assert!(!is_one(&["BEGIN"], Some(query("SELECT 1; COMMIT"))));
    assert!(!is_one(&["BEGIN"], Some(query("COMMIT AND CHAIN"))));
    assert!(!is_one(&["BEGIN"], Some(query("PREPARE TRANSACTION 'a'"))));
}

#[test]
fn a_write_after_a_begin_that_may_have_failed_is_in_no_block() {
    let write = query("DELETE FROM t");
    let unanswered = unit(&[], Some([query("BEGIN"), write.clone()].concat()));
    let failed = (query("BEGIN"), [error("57014"), ready(b'I')].concat());
    for recording in [unanswered, recording(&[failed], Some((write, Vec::new())))] {
        assert!(!read(&recording).is_in_one_block());
    }
}

#[test]
fn only_a_plain_rollback_is_answered_without_a_server() {
    let is_plain = |sql| read(&unit(&["BEGIN"], Some(query(sql)))).has_pending_rollback();
    assert!(is_plain("ROLLBACK") && is_plain("abort"));
    for sql in ["COMMIT", "ROLLBACK TO a", "ROLLBACK AND CHAIN", "ROLLBACK; SELECT 1"] {
        assert!(!is_plain(sql), "{sql}");
    }
}

#[test]
fn a_bind_runs_the_latest_statement_of_its_name() {
    let (sql, types) = (b"COMMIT".to_vec(), Vec::new());
    let before = PreparedSqlMap::from([(b"s".to_vec(), PreparedSql { sql, types })]);
    let commits = |sent| {
        let recording = unit(&[], Some(sent));
        ReplayScript::from_recording(&recording, &before, true).map(|one| one.has_commit())
    };
    assert_eq!(commits(bind("", "s")), Ok(true));
    assert_eq!(commits([parse("s", "SELECT"), bind("", "s")].concat()), Ok(false));
    assert_eq!(commits(bind("", "other")), Err(NoReplayReason::Statement));
    assert_eq!(commits(query("SELECT 'open")), Err(NoReplayReason::Statement));
}

#[test]
fn a_statement_is_unparsed_if_its_use_comes_first() {
    let sent = [
        bind("", "a"),
        parse("a", ""),
        parse("b", ""),
        bind("", "b"),
        bind("", "a"),
    ];
    assert_eq!(find_unparsed_names(&sent.concat()), [b"a"]);
}

#[test]
fn only_an_exchange_that_prepares_may_precede_a_lone_request() {
    let last = || Some((query("DELETE FROM t"), Vec::new()));
    let prepared = recording(&[([parse("", "TABLE t"), bare("H")].concat(), bare("1"))], last());
    assert!(read(&prepared).is_one_exchange() && read(&prepared).is_last_unanswered());
    assert!(!read(&recording(&[(query("DELETE FROM u"), ready(b'I'))], last())).is_one_exchange());
    assert!(!read(&recording(&[], Some((parse("", "TABLE t"), bare("1"))))).is_last_unanswered());
}
