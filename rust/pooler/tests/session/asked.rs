//! Tests that a pin ends when the server confirms it, and that `set_config` follows the server's
//! row.

use super::*;

/// Sends the query that checks the pins, and answers it with this many rows.
fn is_asked(client: &mut Client, rows: u32) {
    let sql = client.session.pin_check_query().expect("there is something to ask");
    let question = FromClient::Query(&sql);
    let sent = client
        .session
        .on_client_message(&question, &[], Requester::Ours, &mut client.budget);
    assert_eq!(sent, SendAction::Forward);
    let answer = format!("SELECT {rows}");
    assert!(!client.done(&answer).reply.forward);
    client.ready(TxStatus::Idle);
}

#[test]
fn pitfall_06_what_is_over_pins_no_more() {
    let mut client = Client::new();
    let declare = "declare c cursor with hold for select 1";
    client.query(declare, "DECLARE CURSOR", TxStatus::Idle);
    is_asked(&mut client, 4);
    assert!(!client.session.may_release_server(), "it is there");
    client.query("fetch c", "FETCH 1", TxStatus::Idle);
    assert_eq!(client.session.pin_check_query(), None, "nothing has changed that");
    client.query("close c", "CLOSE CURSOR", TxStatus::Idle);
    is_asked(&mut client, 0);
    assert!(client.session.may_release_server());
    assert_eq!(client.session.pin_check_query(), None);
}

#[test]
fn pitfall_06_one_reason_may_go_and_another_stay() {
    let mut client = Client::new();
    client.query("create temp table t ()", "CREATE TABLE", TxStatus::Idle);
    client.query("select pg_advisory_lock(1)", "SELECT 1", TxStatus::Idle);
    is_asked(&mut client, 1);
    assert_eq!(client.session.pins().collect::<Vec<_>>(), [Pin::Temporary]);
    client.query("load 'x'", "LOAD", TxStatus::Idle);
    client.query("drop table t", "DROP TABLE", TxStatus::Idle);
    assert_eq!(client.session.pin_check_query(), None, "LOAD can't be undone");
}

#[test]
fn pitfall_06_an_answer_that_is_an_error_changes_nothing() {
    let mut client = Client::new();
    client.query("create temp table t ()", "CREATE TABLE", TxStatus::Idle);
    let sql = client.session.pin_check_query().expect("there is something to ask");
    let question = FromClient::Query(&sql);
    client
        .session
        .on_client_message(&question, &[], Requester::Ours, &mut client.budget);
    client.fails();
    assert!(client.session.is_checking_pins());
    client.ready(TxStatus::Idle);
    assert!(!client.session.is_checking_pins() && !client.session.may_release_server());
}

#[test]
fn a_setting_with_a_bound_value_is_followed() {
    let mut client = Client::new();
    let sql = b"SELECT set_config('search_path', $1, false)";
    let (name, types) = (&b"s"[..], &b""[..]);
    client.says(&FromClient::Parse(Parse { name, sql, types }));
    // No parameter formats, one value, and no result formats.
    let values = b"\0\0\0\x01\0\0\0\x04shop\0\0";
    client.says(&FromClient::Bind(Bind {
        portal: b"",
        statement: name,
        values,
    }));
    client.says(&FromClient::Execute {
        portal: b"",
        max_rows: 0,
    });
    client.says(&FromClient::Sync);
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::BindComplete);
    client.hears(&FromServer::DataRow(b"\0\x01\0\0\0\x04shop"));
    client.done("SELECT 1");
    client.ready(TxStatus::Idle);
    assert_eq!(client.setting("search_path"), Some(&b"shop"[..]));
    assert!(client.session.may_release_server());
}

#[test]
fn a_set_config_without_a_row_pins_even_if_a_later_pin_is_dropped() {
    let mut client = Client::new();
    client.asks("select set_config('a.b', 'c', false)");
    client.runs("select 1");
    client.runs("set seed = 0.5");
    client.says(&FromClient::Sync);
    client.done("SELECT 0");
    client.ready(TxStatus::Idle);
    client.fails();
    client.ready(TxStatus::Idle);
    assert_eq!(client.session.pins().collect::<Vec<_>>(), [Pin::Setting]);
}
