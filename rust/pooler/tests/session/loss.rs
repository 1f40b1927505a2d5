//! Tests of what a client is told when its server is lost.

use flightmode_pooler::transaction::RerunBudget;

use super::*;

#[test]
fn an_idle_client_hears_nothing_of_a_lost_server() {
    let mut client = Client::new();
    assert_eq!(client.loses(), LossAction::Nothing);
    client.query("select 1", "SELECT 1", TxStatus::Idle);
    assert_eq!(client.loses(), LossAction::Nothing);
}

#[test]
fn a_read_of_its_own_runs_again_with_all_that_was_sent() {
    let mut client = Client::new();
    client.runs("select * from t");
    client.says(&FromClient::Sync);
    let LossAction::ReadAgain(sent) = client.loses() else {
        panic!("it only read")
    };
    assert_eq!(sent.iter().map(|message| message[0]).collect::<Vec<_>>(), b"PBES");
    assert!(client.session.may_release_server());
}

#[test]
fn what_may_have_been_committed_runs_again_only_where_it_cannot_write() {
    for (sql, may_write) in [
        ("select * from a_view_that_may_write", false),
        ("show work_mem", true),
        ("begin; select 1", true),
        ("begin; select 1; rollback", true),
    ] {
        let mut client = Client::new();
        client.asks(sql);
        let lost = client.loses();
        let is_as_it_was = matches!(lost, LossAction::RunAgain(_));
        assert_eq!(is_as_it_was, may_write, "{sql}");
        assert!(is_as_it_was || matches!(lost, LossAction::ReadAgain(_)), "{sql}");
    }
    for texts in [
        &["begin; rollback; select 1; begin"][..],
        &["select 1", "begin"],
        &["discard all", "select 1"],
        &["set transaction read write; select 1"],
        &["begin isolation level nonsense", "select 1"],
        &["select 1; show default_transaction_read_only"],
        &["select current_setting('transaction_read_only')"],
        &["select current_setting('TRANSACTION_READ_ONLY')"],
        &["select current_setting($1)"],
    ] {
        let mut client = Client::new();
        for sql in texts {
            client.asks(sql);
        }
        assert_eq!(client.is_told()[0], "08007", "{texts:?}");
    }
}

#[test]
fn what_ran_again_as_a_read_and_wants_to_write_may_have_written_before() {
    let mut client = Client::new();
    client.asks("select * from a_view_that_writes");
    let LossAction::Tell(bytes) = client.session.on_rerun_wrote(&mut client.budget) else {
        panic!("somebody has to look")
    };
    assert_eq!(words(&bytes), ["08007", "Idle"]);
    assert!(client.session.may_release_server());
}

#[test]
fn a_read_whose_answer_was_begun_may_have_written_by_a_view_and_committed() {
    let mut client = Client::new();
    client.asks("select * from t");
    client.hears(&FromServer::RowDescription(&[0, 0]));
    assert_eq!(client.is_told(), ["08007", "Idle"]);
    assert!(client.session.may_release_server());
    // Without a Sync, nothing that was sent can have committed.
    client.runs("select * from t");
    client.says(&FromClient::Flush);
    client.hears(&FromServer::ParseComplete);
    assert_eq!(client.is_told()[0], "40001");
}

/// Sends Parse and Describe of a named statement and a Flush, and answers them.
fn prepares(client: &mut Client, sql: &str) {
    client.says(&FromClient::Parse(Parse {
        name: b"s",
        sql: sql.as_bytes(),
        types: b"",
    }));
    client.says(&FromClient::Describe(StatementOrPortal::Statement(b"s")));
    client.says(&FromClient::Flush);
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::ParameterDescription(&[0, 0]));
    client.hears(&FromServer::NoData);
}

fn binds(client: &mut Client) {
    client.says(&FromClient::Bind(Bind {
        portal: b"",
        statement: b"s",
        values: &[0; 6],
    }));
}

#[test]
fn a_group_that_has_only_prepared_goes_on_at_another_server() {
    let mut client = Client::new();
    prepares(&mut client, "select 1");
    assert!(!client.session.may_release_server(), "its group is not over");
    assert_eq!(client.loses(), LossAction::Nothing);
    assert!(!client.session.is_aborted() && !client.session.may_release_server());
    binds(&mut client);
    client.says(&FromClient::Execute {
        portal: b"",
        max_rows: 0,
    });
    client.says(&FromClient::Sync);
    let LossAction::ReadAgain(sent) = client.loses() else {
        panic!("it only read, and has seen nothing of it")
    };
    let tags: Vec<_> = sent.iter().map(|message| message[0]).collect();
    assert_eq!(tags, b"BES");
}

#[test]
fn a_write_behind_what_was_prepared_is_in_doubt() {
    let mut client = Client::new();
    prepares(&mut client, "insert into t values (1)");
    binds(&mut client);
    client.says(&FromClient::Execute {
        portal: b"",
        max_rows: 0,
    });
    client.says(&FromClient::Sync);
    assert_eq!(client.is_told(), ["08007", "Idle"]);
}

#[test]
fn a_group_that_has_run_anything_does_not_go_on_as_if_it_had_not() {
    let mut client = Client::new();
    prepares(&mut client, "set a to 1");
    binds(&mut client);
    client.says(&FromClient::Execute {
        portal: b"",
        max_rows: 0,
    });
    client.says(&FromClient::Close(StatementOrPortal::Portal(b"")));
    client.says(&FromClient::Flush);
    client.hears(&FromServer::BindComplete);
    client.done("SET");
    client.hears(&FromServer::CloseComplete);
    assert_eq!(client.is_told(), [""; 0]);
    assert!(client.session.is_aborted());
    assert_eq!(client.setting("a"), None);
}

#[test]
fn nobody_is_told_what_nobody_has_asked_for() {
    let mut bound = Client::new();
    prepares(&mut bound, "select 1");
    binds(&mut bound);
    bound.hears(&FromServer::BindComplete);
    assert_eq!(bound.is_told(), [""; 0], "an error now would answer nothing");
    assert!(bound.session.is_aborted());
    let mut out = Vec::new();
    let execute = FromClient::Execute {
        portal: b"",
        max_rows: 0,
    };
    for message in [execute, FromClient::Sync] {
        bound.session.answer_while_aborted(&message, &mut out);
    }
    assert_eq!(words(&out), ["40001", "Idle"]);
    assert!(bound.session.may_release_server());

    let mut open = Client::new();
    open.query("begin", "BEGIN", TxStatus::Open);
    prepares(&mut open, "insert into t values (1)");
    assert_eq!(open.is_told(), [""; 0]);
    let mut out = Vec::new();
    for message in [FromClient::Sync, FromClient::Query(b"rollback")] {
        open.session.answer_while_aborted(&message, &mut out);
    }
    assert_eq!(words(&out), ["Failed", "ROLLBACK", "Idle"]);
}

#[test]
fn a_write_of_its_own_is_in_doubt_even_when_its_tag_was_seen() {
    let mut client = Client::new();
    client.asks("insert into t values (1)");
    assert_eq!(client.is_told(), ["08007", "Idle"]);
    client.runs("insert into t values (1)");
    client.says(&FromClient::Sync);
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::BindComplete);
    client.done("INSERT 0 1");
    assert_eq!(client.is_told(), ["08007", "Idle"]);
}

#[test]
fn a_text_that_opens_a_transaction_and_does_not_end_it_has_had_no_effect() {
    let mut client = Client::new();
    client.asks("begin; insert into t values (1)");
    assert_eq!(client.is_told(), ["40001", "Failed"]);
    for (sql, after) in [
        ("begin; insert into t values (1); commit", "Idle"),
        (
            "begin; insert into t values (1); rollback; insert into t values (2)",
            "Idle",
        ),
        ("insert into t values (1); begin; insert into t values (2)", "Failed"),
    ] {
        let mut client = Client::new();
        client.asks(sql);
        assert_eq!(client.is_told(), ["08007", after], "{sql}");
    }
}

#[test]
fn a_begin_that_was_lost_and_of_which_no_copy_is_kept_has_begun_nothing() {
    let mut client = Client::new();
    client.budget = RerunBudget::new(0, 0);
    client.asks("begin");
    assert_eq!(client.is_told(), ["40001", "Idle"]);
}

#[test]
fn a_transaction_that_was_begun_with_its_first_read_runs_again() {
    for sql in [
        "begin",
        "begin isolation level repeatable read, read only",
        "start transaction read write not deferrable",
    ] {
        let mut client = Client::new();
        client.asks(sql);
        client.runs("select 1");
        client.says(&FromClient::Sync);
        assert!(matches!(client.loses(), LossAction::RunAgain(_)), "{sql}");
    }
}

#[test]
fn what_belongs_into_a_lost_transaction_is_not_carried_out_alone() {
    let mut client = Client::new();
    client.asks("insert into t values (1)");
    client.asks("begin");
    assert_eq!(client.is_told(), ["08007", "Failed", "08007", "Failed"]);
    let mut out = Vec::new();
    // Both were pipelined.
    for sql in [&b"insert into t values (2)"[..], b"rollback"] {
        assert!(client.session.is_aborted());
        let message = FromClient::Query(sql);
        client.session.answer_while_aborted(&message, &mut out);
    }
    assert_eq!(words(&out), ["25P02", "Failed", "ROLLBACK", "Idle"]);
    assert!(client.session.may_release_server());
}

#[test]
fn a_text_behind_one_that_opens_a_transaction_may_be_on_its_own() {
    let mut client = Client::new();
    client.asks("begin isolation level nonsense; insert into t values (1)");
    client.asks("insert into t values (2)");
    assert_eq!(client.is_told()[0], "08007");
}

#[test]
fn a_transaction_fails_at_its_next_statement_if_nobody_was_waiting() {
    let mut client = Client::new();
    client.query("begin", "BEGIN", TxStatus::Open);
    client.query("insert into t values (1)", "INSERT 0 1", TxStatus::Open);
    assert_eq!(client.is_told(), [""; 0]);
    assert!(client.session.is_aborted());
    let mut out = Vec::new();
    client
        .session
        .answer_while_aborted(&FromClient::Query(b"commit"), &mut out);
    assert_eq!(words(&out), ["40001", "Idle"]);
    assert!(!client.session.is_aborted());
    assert!(client.session.may_release_server());
}

#[test]
fn a_transaction_fails_in_the_statement_that_was_waiting_and_stays_failed() {
    let mut client = Client::new();
    client.query("begin", "BEGIN", TxStatus::Open);
    client.asks("insert into t values (1)");
    assert_eq!(client.is_told(), ["40001", "Failed"]);
    let mut out = Vec::new();
    client
        .session
        .answer_while_aborted(&FromClient::Query(b"select 1"), &mut out);
    client
        .session
        .answer_while_aborted(&FromClient::Query(b"rollback"), &mut out);
    assert_eq!(words(&out), ["25P02", "Failed", "ROLLBACK", "Idle"]);
}

#[test]
fn a_failed_transaction_hears_of_the_failover_if_a_savepoint_matters() {
    for (has_savepoint, next) in [(true, &b"select 1"[..]), (false, b"rollback to a")] {
        let mut client = Client::new();
        client.query("begin", "BEGIN", TxStatus::Open);
        if has_savepoint {
            client.query("savepoint a", "SAVEPOINT", TxStatus::Open);
        }
        client.query("select 1", "SELECT 1", TxStatus::Failed);
        assert_eq!(client.is_told(), [""; 0]);
        let mut out = Vec::new();
        (client.session).answer_while_aborted(&FromClient::Query(next), &mut out);
        assert_eq!(words(&out), ["40001", "Failed"]);
    }
}

#[test]
fn a_commit_in_flight_is_in_doubt_however_it_was_sent() {
    let mut plain = Client::new();
    plain.query("begin", "BEGIN", TxStatus::Open);
    plain.asks("commit");
    assert_eq!(plain.is_told(), ["08007", "Idle"]);

    let mut ahead = Client::new();
    for sql in ["begin", "insert into t values (1)", "commit"] {
        ahead.asks(sql);
    }
    ahead.done("BEGIN");
    ahead.ready(TxStatus::Open);
    assert_eq!(ahead.is_told(), ["08007", "Idle", "08007", "Idle"]);

    let mut behind = Client::new();
    for sql in ["insert into t values (1)", "begin", "commit"] {
        behind.asks(sql);
    }
    behind.done("INSERT 0 1");
    behind.ready(TxStatus::Idle);
    behind.done("BEGIN");
    behind.ready(TxStatus::Open);
    assert_eq!(behind.is_told(), ["08007", "Idle"]);
}

#[test]
fn a_rollback_in_flight_has_nothing_to_lose_unless_more_was_sent_behind_it() {
    for (sql, code) in [("rollback", "40001"), ("rollback; insert into t values (1)", "08007")] {
        let mut client = Client::new();
        client.query("begin", "BEGIN", TxStatus::Open);
        client.asks(sql);
        assert_eq!(client.is_told(), [code, "Idle"], "{sql}");
    }
}

#[test]
fn pitfall_53_a_second_statement_sent_ahead_does_not_run_again() {
    let mut client = Client::new();
    client.asks("select 1");
    client.asks("select 2");
    client.done("SELECT 1");
    client.ready(TxStatus::Idle);
    assert_eq!(client.is_told(), ["08007", "Idle"]);
}

#[test]
fn who_had_what_only_the_server_knew_is_the_one_who_must_notice() {
    for (sql, busy, code) in [
        ("select pg_advisory_lock(1)", "select 1", "57P01"),
        ("create temp table t ()", "insert into u values (1)", "08007"),
    ] {
        let mut client = Client::new();
        client.query(sql, "OK", TxStatus::Idle);
        client.asks(busy);
        let LossAction::End(bytes) = client.loses() else {
            panic!("{sql}")
        };
        assert_eq!(words(&bytes), [code], "{sql}");
    }
}

#[test]
fn settings_of_a_lost_transaction_are_taken_back() {
    let mut client = Client::new();
    client.query("set a to 1", "SET", TxStatus::Idle);
    client.query("begin", "BEGIN", TxStatus::Open);
    client.query("set a to 2", "SET", TxStatus::Open);
    client.loses();
    assert_eq!(client.setting("a"), Some(&b"1"[..]));
}

#[test]
fn a_standby_makes_no_statement_harmless_for_it_may_be_promoted_before_it_reads_it() {
    let mut client = Client::new();
    let standby = SettingValues::from([(b"in_hot_standby".to_vec(), b"on".to_vec())]);
    client.session.on_server_assigned(&Rc::new(standby));
    client.asks("insert into t values (1)");
    assert_eq!(client.is_told(), ["08007", "Idle"]);
}

#[test]
fn a_setting_that_is_reported_is_no_part_of_a_reads_answer() {
    let mut client = Client::new();
    client.asks("select 1");
    client.hears(&FromServer::ParameterStatus {
        name: b"application_name",
        value: b"mine",
    });
    assert!(matches!(client.loses(), LossAction::ReadAgain(_)));
}

#[test]
fn pitfall_12_a_group_that_is_refused_as_a_whole_is_sent_once_more_and_no_other() {
    let mut client = Client::new();
    client.runs("select 1");
    client.says(&FromClient::Sync);
    let blind = client.session.on_stale_plan(&mut client.budget);
    assert_eq!(blind, None, "it goes by what its rows looked like");
    let sent = client.session.on_request_refused(&mut client.budget);
    assert_eq!(sent.map(|sent| sent.len()), Some(4));
    client.runs("select 1");
    client.says(&FromClient::Describe(StatementOrPortal::Portal(b"")));
    client.says(&FromClient::Sync);
    let sent = client.session.on_stale_plan(&mut client.budget);
    assert_eq!(sent.map(|sent| sent.len()), Some(5));
    assert_eq!(client.budget.used_bytes(), 0);
    client.runs("insert into t values (1)");
    client.says(&FromClient::Sync);
    client.asks("insert into t values (2)");
    let behind = client.session.on_request_refused(&mut client.budget);
    assert_eq!(behind, None, "what is behind it may have been carried out");
    let mut seen = Client::new();
    seen.runs("select 1");
    seen.hears(&FromServer::ParseComplete);
    assert_eq!(seen.session.on_request_refused(&mut seen.budget), None);
}

#[test]
fn a_read_of_which_no_copy_is_kept_does_not_run_again() {
    let mut client = Client::new();
    client.budget = RerunBudget::new(0, 0);
    client.asks("select 1");
    assert_eq!(client.is_told(), ["08007", "Idle"]);
}

#[test]
fn rows_that_come_after_their_copy_was_lost_make_nothing_of_a_read() {
    let mut client = Client::new();
    let rows = FromClient::CopyData(b"1\n");
    let raw = b"d\0\0\0\x061\n";
    let sent = client
        .session
        .on_client_message(&rows, raw, Requester::Clients, &mut client.budget);
    assert_eq!(sent, SendAction::Drop);
    client.asks("select 1");
    assert!(matches!(client.loses(), LossAction::ReadAgain(_)));
}

#[test]
fn the_rest_of_a_group_that_was_told_needs_no_server() {
    let mut client = Client::new();
    client.runs("insert into t values (1)");
    assert_eq!(client.is_told(), ["08007"]);
    assert!(client.session.replies().is_skipping());
    let sync = FromClient::Sync;
    let raw = b"S\0\0\0\x04";
    let sent = client
        .session
        .on_client_message(&sync, raw, Requester::Local, &mut client.budget);
    assert_eq!(sent, SendAction::Answer);
    assert_eq!(client.session.replies().tx_status(), TxStatus::Idle);
    assert!(client.session.may_release_server());
    assert_eq!(client.loses(), LossAction::Nothing);
}

/// Loses the server during a read. The parameter `reported` has applied since the login.
fn read_under(reported: (&[u8], &[u8]), sql: &str) -> LossAction {
    let mut client = Client::new();
    let values = SettingValues::from([(reported.0.to_vec(), reported.1.to_vec())]);
    let values = Rc::new(values);
    client.session.on_login(&values, &values);
    client.session.on_server_assigned(&values);
    client.asks(sql);
    client.loses()
}

#[test]
fn a_text_is_read_as_the_server_reads_it_from_the_first_one_on() {
    let hidden = r"select 'O\'Neil'; insert into log values ('D\'Arcy')";
    let lost = read_under((b"standard_conforming_strings", b"off"), hidden);
    assert!(matches!(lost, LossAction::Tell(_) | LossAction::End(_)), "{lost:?}");
    let lost = read_under((b"client_encoding", b"SJIS"), "select 'ソ'");
    assert!(matches!(lost, LossAction::Tell(_) | LossAction::End(_)), "{lost:?}");
    let lost = read_under((b"client_encoding", b"UTF8"), "select 1");
    assert!(matches!(lost, LossAction::ReadAgain(_)), "{lost:?}");
}

#[test]
fn who_has_asked_by_a_flush_asks_the_next_server_by_one_too() {
    let mut client = Client::new();
    client.runs("select 1");
    client.says(&FromClient::Flush);
    let LossAction::RunAgain(sent) = client.loses() else {
        panic!("it only read")
    };
    assert_eq!(sent.iter().map(|message| message[0]).collect::<Vec<_>>(), b"PBEH");
}

#[test]
fn a_copy_with_a_row_that_was_too_long_to_keep_is_not_sent_once_more() {
    for (raw, is_kept) in [(&b"d\0\0\0\x041"[..], true), (b"", false)] {
        let mut client = Client::new();
        client.asks("copy t from stdin");
        let row = FromClient::CopyData(b"1");
        client
            .session
            .on_client_message(&row, raw, Requester::Clients, &mut client.budget);
        let sent = client.session.on_request_refused(&mut client.budget);
        assert_eq!(sent.is_some(), is_kept);
    }
}

#[test]
fn who_has_heard_that_it_is_done_hears_of_no_doubt() {
    let mut client = Client::new();
    client.asks("insert into t values (1)");
    client.done("INSERT 0 1");
    assert_eq!(client.is_told(), ["Idle"]);
    client.query("begin", "BEGIN", TxStatus::Open);
    client.query("insert into t values (1)", "INSERT 0 1", TxStatus::Open);
    client.runs("commit");
    client.says(&FromClient::Sync);
    client.hears(&FromServer::ParseComplete);
    client.hears(&FromServer::BindComplete);
    client.done("COMMIT");
    assert_eq!(client.is_told(), ["Idle"]);
    // The client does not wait for the answer to the proxy's own query.
    client.query("set a to 1", "SET", TxStatus::Idle);
    let ours = FromClient::Query(b"select 1");
    let budget = &mut client.budget;
    client.session.on_client_message(&ours, &[], Requester::Ours, budget);
    assert_eq!(client.loses(), LossAction::RunAgain(Vec::new()));
}

#[test]
fn a_tag_that_comes_before_the_commit_is_no_word_of_it() {
    let mut group = Client::new();
    group.runs("insert into t values (1)");
    group.says(&FromClient::Sync);
    group.hears(&FromServer::ParseComplete);
    group.hears(&FromServer::BindComplete);
    group.done("INSERT 0 1");
    assert_eq!(group.is_told(), ["08007", "Idle"]);
    let mut first = Client::new();
    first.asks("insert into t values (1); insert into t values (2)");
    first.done("INSERT 0 1");
    assert_eq!(first.is_told(), ["08007", "Idle"]);
}
