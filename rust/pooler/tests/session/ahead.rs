//! Tests that pipelined statements never run outside the transaction that their client assumes.

use flightmode_pooler::session::{AwaitsError, LossAction};
use flightmode_wire::client::{Bind, FromClient, Parse};
use flightmode_wire::server::{FromServer, TxStatus};

use crate::client::{Client, words};

/// Fails a query that got no server in time, and returns the client's status.
fn is_refused(client: &mut Client, sql: &str, waits: AwaitsError) -> Option<TxStatus> {
    client.session.on_unserved_message(&FromClient::Query(sql.as_bytes()));
    client.session.end_unserved_request(waits)
}

/// Summarises the proxy's own answers to the rest of the pipeline.
fn answers(client: &mut Client, rest: &[&str]) -> Vec<String> {
    let mut out = Vec::new();
    for sql in rest {
        assert!(client.session.is_aborted(), "{sql}");
        let message = FromClient::Query(sql.as_bytes());
        client.session.answer_while_aborted(&message, &mut out);
    }
    words(&out)
}

#[test]
fn what_was_sent_behind_a_begin_that_nobody_took_is_not_carried_out() {
    let mut client = Client::new();
    let status = is_refused(&mut client, "begin", AwaitsError::No);
    assert_eq!(status, Some(TxStatus::Failed));
    assert_eq!(
        answers(&mut client, &["insert into t values (1)", "commit"]),
        ["25P02", "Failed", "ROLLBACK", "Idle"]
    );
    assert!(client.session.may_release_server());
}

#[test]
fn the_same_in_a_group_whatever_the_last_one_without_a_name_was() {
    let mut client = Client::new();
    client.runs("commit");
    client.says(&FromClient::Sync);
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::BindComplete);
    client.done("COMMIT");
    client.ready(TxStatus::Idle);
    let parse = Parse {
        name: b"",
        sql: b"begin",
        types: b"",
    };
    let bind = Bind {
        portal: b"",
        statement: b"",
        values: &[0; 6],
    };
    client.session.on_unserved_message(&FromClient::Parse(parse));
    client.session.on_unserved_message(&FromClient::Bind(bind));
    let status = client.session.end_unserved_request(AwaitsError::No);
    assert_eq!(status, Some(TxStatus::Failed));
}

#[test]
fn who_has_waited_for_its_begin_or_has_begun_nothing_goes_on() {
    for (sql, waits) in [
        ("begin", AwaitsError::Yes),
        ("select 1", AwaitsError::No),
        ("select 1", AwaitsError::Unknown),
        ("begin; insert into t values (1); commit", AwaitsError::No),
    ] {
        let mut client = Client::new();
        let status = is_refused(&mut client, sql, waits);
        assert_eq!(status, Some(TxStatus::Idle), "{sql}");
        assert!(!client.session.is_aborted(), "{sql}");
    }
}

#[test]
fn who_may_have_sent_more_behind_a_refused_begin_is_in_no_state_at_all() {
    for sql in ["begin", "commit and chain; begin"] {
        let mut client = Client::new();
        assert_eq!(is_refused(&mut client, sql, AwaitsError::Unknown), None, "{sql}");
    }
}

#[test]
fn a_begin_that_was_sent_ahead_is_not_the_last_that_was() {
    let mut client = Client::new();
    client.asks("select 1");
    client.asks("begin");
    client.done("SELECT 1");
    client.ready(TxStatus::Idle);
    assert_eq!(client.is_told(), ["40001", "Failed"]);
    let seen = answers(&mut client, &["insert into t values (1)", "commit"]);
    assert_eq!(seen, ["25P02", "Failed", "ROLLBACK", "Idle"]);
}

#[test]
fn an_end_that_begins_the_next_transaction_leaves_one_open() {
    for (end, told) in [("commit and chain", "08007"), ("rollback and chain", "40001")] {
        let mut client = Client::new();
        client.query("begin", "BEGIN", TxStatus::Open);
        client.query("insert into t values (1)", "INSERT 0 1", TxStatus::Open);
        client.asks(end);
        assert_eq!(client.is_told(), [told, "Failed"], "{end}");
    }
    let mut client = Client::new();
    client.query("begin", "BEGIN", TxStatus::Open);
    client.asks("rollback and no chain");
    assert_eq!(client.is_told(), ["40001", "Idle"]);
}

#[test]
fn what_looks_like_a_read_may_have_written_before_the_transaction_behind_it() {
    let mut client = Client::new();
    client.asks("select * from a_view_that_writes");
    client.asks("begin; insert into t values (1)");
    assert_eq!(client.is_told()[0], "08007");
}

#[test]
fn a_begin_that_an_error_may_have_skipped_opens_nothing_for_what_looks_like_a_read() {
    for first in ["release s; begin", "set a to nonsense; begin"] {
        let mut client = Client::new();
        client.asks(first);
        client.asks("select * from a_view_that_writes");
        match client.loses() {
            LossAction::Tell(bytes) => assert_eq!(words(&bytes)[0], "08007", "{first}"),
            other => panic!("{first}: {other:?}"),
        }
    }
}

#[test]
fn what_an_error_has_skipped_neither_opens_nor_ends_a_transaction() {
    let mut skipped = Client::new();
    skipped.asks("select 1/0; begin");
    skipped.fails();
    skipped.loses();
    assert!(!skipped.session.is_aborted());
    let mut open = Client::new();
    open.asks("begin; select 1/0; commit");
    open.done("BEGIN");
    open.fails();
    open.loses();
    assert!(open.session.is_aborted());
}

#[test]
fn an_error_of_a_sync_skips_nothing_of_the_query_behind_it() {
    let mut client = Client::new();
    client.runs("insert into t values (1)");
    client.says(&FromClient::Sync);
    client.asks("set a to 1");
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::BindComplete);
    client.done("INSERT 0 1");
    client.fails();
    client.ready(TxStatus::Idle);
    client.done("SET");
    client.ready(TxStatus::Idle);
    assert_eq!(client.setting("a"), Some(&b"1"[..]));
}

#[test]
fn a_transaction_that_was_begun_with_its_first_read_runs_again_behind_what_resets() {
    let mut client = Client::new();
    client.asks("discard all");
    client.asks("begin");
    client.runs("select 1");
    client.says(&FromClient::Sync);
    assert!(matches!(client.loses(), LossAction::RunAgain(_)));
}
