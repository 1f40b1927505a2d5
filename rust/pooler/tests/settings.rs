//! Tests of how statements are classified, and how they change a session's settings.

use flightmode_pooler::guc::Settings;
use flightmode_pooler::statement::{Pin, Statement, StatementKind, classify_statements};
use flightmode_pooler::transaction::Effect;
use proptest::prelude::*;

fn only(sql: &str) -> Statement {
    let mut all = classify_statements(sql.as_bytes(), true).unwrap();
    assert_eq!(all.len(), 1, "{sql}");
    all.remove(0)
}

fn said(sql: &str) -> StatementKind {
    only(sql).said
}

/// What a single `set_config` has set, if the server answers with `value`.
fn answered(sql: &str, value: &str) -> StatementKind {
    let StatementKind::SetConfig(calls) = said(sql) else {
        panic!("{sql} is not followed");
    };
    calls.settings_from_row(&[Some(value.as_bytes())]).unwrap().remove(0)
}

fn set_to(name: &str, value: Option<&str>) -> StatementKind {
    StatementKind::Set {
        name: name.as_bytes().to_vec(),
        value: value.map(|value| value.as_bytes().to_vec()),
    }
}

#[test]
fn pitfall_02_settings_are_read_in_all_their_forms() {
    for (sql, name, value) in [
        ("SET statement_timeout TO '5s'", "statement_timeout", Some("5s")),
        ("set SESSION Work_Mem = 64", "work_mem", Some("64")),
        ("SET x.y = on", "x.y", Some("on")),
        ("SET extra_float_digits = -1", "extra_float_digits", Some("-1")),
        ("SET DateStyle TO ISO, MDY", "datestyle", Some("iso, mdy")),
        ("SET TIME ZONE 'Europe/Bern'", "timezone", Some("Europe/Bern")),
        ("SET TIME ZONE LOCAL", "timezone", None),
        ("SET NAMES 'UTF8'", "client_encoding", Some("UTF8")),
        ("SET ROLE app", "role", Some("app")),
        ("SET ROLE NONE", "role", Some("none")),
        ("RESET ROLE", "role", None),
        ("SET role TO app", "role", Some("app")),
        ("SET SESSION AUTHORIZATION DEFAULT", "session_authorization", None),
        ("SET lock_timeout TO DEFAULT", "lock_timeout", None),
        ("RESET lock_timeout", "lock_timeout", None),
        ("RESET TIME ZONE", "timezone", None),
    ] {
        assert_eq!(said(sql), set_to(name, value), "{sql}");
    }
    assert_eq!(said("RESET ALL"), StatementKind::ResetAll);
    assert_eq!(said("DISCARD ALL"), StatementKind::DiscardAll);
}

#[test]
fn pitfall_03_a_search_path_keeps_its_names_apart_and_its_capitals() {
    let path = |sql| said(sql);
    let quoted = |value| set_to("search_path", Some(value));
    assert_eq!(
        path("SET search_path TO Tenant, \"B\"\"c\""),
        quoted(r#"tenant, "B""c""#)
    );
    assert_eq!(path("SET search_path = 'a, b'"), quoted(r#""a, b""#));
    assert_eq!(path("SET SCHEMA 'x'"), quoted("x"));
    assert_eq!(path("SET SCHEMA '1x'"), quoted(r#""1x""#));
}

#[test]
fn pitfall_03_what_ends_with_the_transaction_is_not_kept() {
    for sql in [
        "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        "SET CONSTRAINTS ALL DEFERRED",
        "SET transaction_isolation = 'serializable'",
        "SET transaction_read_only TO on",
        "SET LOCAL transaction_deferrable TO on",
        "RESET transaction_isolation",
    ] {
        assert_eq!(said(sql), StatementKind::SetTransaction, "{sql}");
    }
    let by_call = "SELECT set_config('transaction_read_only', 'on', false)";
    assert_eq!(answered(by_call, "on"), StatementKind::SetTransaction);
    assert_eq!(said("SET LOCAL work_mem = 64"), local("work_mem", "64"));
    assert_eq!(said("SET LOCAL TIME ZONE 'UTC'"), local("timezone", "UTC"));
}

fn local(name: &str, value: &str) -> StatementKind {
    StatementKind::SetLocal {
        name: name.as_bytes().to_vec(),
        value: Some(value.as_bytes().to_vec()),
    }
}

#[test]
fn pitfall_11_what_a_text_means_follows_the_settings_of_its_moment() {
    let set = |settings: &mut Settings, name: &str, value: &str| {
        settings.set(name.as_bytes(), Some(value.as_bytes()));
    };
    let mut plain = Settings::default();
    let nothing = plain.parser_settings();
    for name in ["application_name", "statement_timeout", "app.tenant"] {
        set(&mut plain, name, "x");
        plain.set_local(name.as_bytes(), Some(b"y"));
    }
    assert_eq!(plain.parser_settings(), nothing, "the parser reads none of them");
    plain.commit();
    for name in ["timezone", "datestyle", "client_encoding", "search_path", "role"] {
        let mut other = plain.clone();
        set(&mut other, name, "x");
        assert_ne!(other.parser_settings(), nothing, "{name}");
    }
    set(&mut plain, "timezone", "UTC");
    plain.commit();
    let utc = plain.parser_settings();
    plain.add_savepoint(b"a");
    plain.set_local(b"timezone", Some(b"Asia/Tokyo"));
    let mut tokyo = Settings::default();
    set(&mut tokyo, "timezone", "Asia/Tokyo");
    assert_eq!(plain.parser_settings(), tokyo.parser_settings(), "however it was set");
    set(&mut plain, "timezone", "Europe/Bern");
    let bern = plain.parser_settings();
    assert!(bern != utc && bern != tokyo.parser_settings(), "the last word counts");
    plain.set_local(b"timezone", Some(b"Asia/Tokyo"));
    let mut committed = plain.clone();
    committed.commit();
    assert_eq!(committed.parser_settings(), bern);
    plain.rollback_to(b"a");
    assert_eq!(plain.parser_settings(), utc);
    plain.set_local(b"timezone", None);
    assert_eq!(plain.parser_settings(), nothing);
    plain.reset_all();
    plain.rollback();
    assert_eq!(plain.parser_settings(), utc);
}

#[test]
fn pitfall_02_a_setting_that_cannot_be_followed_pins_the_session() {
    for sql in [
        "SET SESSION CHARACTERISTICS AS TRANSACTION",
        "SET TIME ZONE INTERVAL '1' HOUR TO MINUTE",
        "SET TIME ZONE INTERVAL '01:00' MINUTE TO SECOND",
        "SET x FROM CURRENT",
        r"SET x TO E'\x41'",
        "SET seed = 0.5",
        "RESET seed",
        "SET LOCAL x FROM CURRENT",
        "SELECT set_config('x', 'y', false) FROM t",
        "SELECT set_config('x', 'y' || 'z', false)",
    ] {
        assert_eq!(said(sql), StatementKind::Pins(Pin::Setting), "{sql}");
    }
}

#[test]
fn pitfall_02_a_setting_by_a_call_is_a_setting() {
    for sql in [
        "SELECT set_config('TimeZone', 'UTC', false)",
        "select pg_catalog.set_config('timezone', 'UTC', FALSE);",
    ] {
        let setting = set_to("timezone", Some("UTC"));
        assert_eq!(answered(sql, "UTC"), setting, "{sql}");
    }
    let until_commit = "SELECT set_config('work_mem', '64', true)";
    assert_eq!(answered(until_commit, "64kB"), local("work_mem", "64kB"));
}

#[test]
fn pitfall_06_what_lives_in_the_session_pins_it() {
    for (sql, pin) in [
        ("CREATE TEMP TABLE t ()", Pin::Temporary),
        ("create local temporary view v as select 1", Pin::Temporary),
        ("CREATE TABLE pg_temp.t ()", Pin::Temporary),
        ("CREATE TABLE \"pg_temp\".t ()", Pin::Temporary),
        ("SELECT * INTO TEMP t FROM u", Pin::Temporary),
        ("DO $$ BEGIN CREATE TEMP TABLE t (); END $$", Pin::Temporary),
        ("DO LANGUAGE plpgsql 'BEGIN LISTEN a; END'", Pin::Listen),
        ("DO $$ BEGIN PERFORM pg_advisory_lock(1); END $$", Pin::AdvisoryLock),
        ("DO $$ BEGIN SET x TO 1; END $$", Pin::Setting),
        ("DO $$ BEGIN EXECUTE a; END $$", Pin::Function),
        (r"DO E'\x41'", Pin::Unreadable),
        ("DO LANGUAGE 'plpgsql' $$ BEGIN SET x TO 1; END $$", Pin::Setting),
        ("DO $$ BEGIN UPDATE pg_settings SET setting = 1; END $$", Pin::Setting),
        ("UPDATE pg_settings SET setting = '1' WHERE name = 'x'", Pin::Setting),
        ("(SELECT set_config('app.tenant', '7', false))", Pin::Setting),
        ("((SELECT pg_advisory_lock(1)))", Pin::AdvisoryLock),
        ("EXPLAIN ANALYZE CREATE TEMP TABLE t AS SELECT 1", Pin::Temporary),
        ("SELECT pg_advisory_lock(1)", Pin::AdvisoryLock),
        ("SELECT x, pg_try_advisory_lock_shared(1) FROM t", Pin::AdvisoryLock),
        ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", Pin::HeldCursor),
        ("PREPARE p AS SELECT 1", Pin::SqlPrepare),
        ("LOAD 'auto_explain'", Pin::Library),
        ("SELECT dblink_connect('c', 'dbname=x')", Pin::Function),
        ("SELECT pg_backup_start('b')", Pin::Function),
        ("LISTEN é", Pin::Listen),
        ("LISTEN a, b", Pin::Listen),
    ] {
        assert_eq!(said(sql), StatementKind::Pins(pin), "{sql}");
    }
    assert_eq!(said("DO $$ BEGIN UPDATE t SET n = 1; END $$"), StatementKind::Other);
    assert_eq!(said("SELECT pg_advisory_xact_lock(1)"), StatementKind::Other);
    assert_eq!(said("SELECT 'pg_advisory_lock'"), StatementKind::Other);
    assert_eq!(said("INSERT INTO weather (temp) VALUES (1)"), StatementKind::Other);
    assert_eq!(said("CREATE TABLE weather (temp int)"), StatementKind::Other);
    assert_eq!(said("INSERT INTO temp VALUES (1)"), StatementKind::Other);
    assert_eq!(said("DECLARE c CURSOR FOR SELECT 1"), StatementKind::Other);
}

#[test]
fn pitfall_07_a_channel_is_named_as_the_server_names_it() {
    let long = "C".repeat(70);
    for (name, channel) in [
        ("Jobs", "jobs"),
        ("\"Jobs\"", "Jobs"),
        ("\"a\"\"b\"", "a\"b"),
        ("\"ü\"", "ü"),
        (long.as_str(), &"c".repeat(63)),
    ] {
        let channel = channel.as_bytes().to_vec();
        assert_eq!(said(&format!("listen {name};")), StatementKind::Listen(channel.clone()));
        assert_eq!(
            said(&format!("UNLISTEN {name}")),
            StatementKind::Unlisten(Some(channel))
        );
    }
    assert_eq!(said("unlisten *"), StatementKind::Unlisten(None));
    assert_eq!(said("NOTIFY a, 'b'"), StatementKind::Notify);
    assert_eq!(said("SELECT pg_notify($1, $2)"), StatementKind::Notify);
}

#[test]
fn pitfall_06_asyncpgs_release_undoes_every_pin_that_it_can() {
    let script = "SELECT pg_advisory_unlock_all();\nCLOSE ALL;\nUNLISTEN *;\nRESET ALL;";
    let all = classify_statements(script.as_bytes(), true).unwrap();
    let said: Vec<_> = all.into_iter().map(|statement| statement.said).collect();
    assert_eq!(
        said,
        [
            StatementKind::Unpins(Pin::AdvisoryLock),
            StatementKind::Unpins(Pin::HeldCursor),
            StatementKind::Unlisten(None),
            StatementKind::ResetAll,
        ]
    );
}

#[test]
fn pitfall_10_deallocate_is_read_in_all_its_forms() {
    assert_eq!(said("DEALLOCATE ALL"), StatementKind::Deallocate(None));
    assert_eq!(
        said("deallocate prepare \"P1\""),
        StatementKind::Deallocate(Some(b"P1".to_vec()))
    );
    assert_eq!(said("DEALLOCATE p"), StatementKind::Deallocate(Some(b"p".to_vec())));
}

#[test]
fn transactions_are_read_in_all_their_forms() {
    for (sql, expected) in [
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", StatementKind::Begin),
        ("start transaction read only", StatementKind::Begin),
        ("END", StatementKind::Commit),
        ("COMMIT AND CHAIN", StatementKind::Commit),
        ("ABORT", StatementKind::Rollback),
        (
            "ROLLBACK WORK TO SAVEPOINT \"S\"",
            StatementKind::RollbackTo(b"S".to_vec()),
        ),
        ("ROLLBACK TO s", StatementKind::RollbackTo(b"s".to_vec())),
        ("SAVEPOINT s", StatementKind::Savepoint(b"s".to_vec())),
        ("RELEASE SAVEPOINT s", StatementKind::Release(b"s".to_vec())),
        ("PREPARE TRANSACTION 'x'", StatementKind::PrepareTransaction),
        ("COMMIT PREPARED 'x'", StatementKind::Other),
        ("ROLLBACK PREPARED 'x'", StatementKind::Other),
    ] {
        assert_eq!(said(sql), expected, "{sql}");
    }
    assert_eq!(only("COMMIT PREPARED 'x'").effect, Effect::MayWrite);
}

#[test]
fn semicolons_end_statements_only_where_postgres_says_so() {
    assert_eq!(classify_statements(b" ; ;", true), Ok(vec![]));
    assert_eq!(
        classify_statements(b"select ';'; /* ; */ select $$;$$", true)
            .unwrap()
            .len(),
        2
    );
    let body = "CREATE FUNCTION f() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END";
    assert_eq!(
        only(body),
        Statement {
            said: StatementKind::Pins(Pin::Unreadable),
            effect: Effect::MayWrite,
            chains: false,
        },
        "whether it ends there, nobody here can say"
    );
    let rule = b"CREATE RULE r AS ON DELETE TO t DO (NOTIFY a; SELECT f(1)); SET x TO 1";
    assert_eq!(classify_statements(rule, true).unwrap()[1].said, set_to("x", Some("1")));
}

proptest! {
    #[test]
    fn any_text_is_read_or_unreadable(sql in "[a-z'\"$;,.=() -]{0,80}", standard: bool) {
        let _ = classify_statements(sql.as_bytes(), standard);
    }
}

#[test]
fn who_says_local_a_million_times_costs_no_stack() {
    let sql = format!("SET {}a = 1", "LOCAL ".repeat(1_000_000));
    assert_eq!(said(&sql), StatementKind::Pins(Pin::Setting));
}
