//! A unit that relies on a lock or a snapshot of its lost server does not go on.

use flightmode_pooler::replay::keeps_snapshot;
use flightmode_pooler::replay::obstacles::{find_held_locks, find_obstacle, HeldLocks};
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};
use flightmode_pooler::routines::Routines;
use flightmode_pooler::statement::classify_sql;

use crate::wire::{bare, bind, done, execute, group, parse, query, ready, recording, row};

type Exchange = (Vec<u8>, Vec<u8>);

const LOCKS: Option<NoReplayReason> = Some(NoReplayReason::Locks);
const SNAPSHOT: Option<NoReplayReason> = Some(NoReplayReason::Snapshot);
const CATALOG: [[&str; 3]; 11] = [
    ["c", "keyed", "id"],
    ["b", "enter", "SELECT pg_advisory_xact_lock(1)"],
    ["b", "count_up", "BEGIN UPDATE totals SET n = n + 1; END"],
    ["u", "counted", "count_up"],
    ["u", "by_default", "pg_try_advisory_xact_lock"],
    ["t", "locking_view", "lock from"],
    ["b", "list", "BEGIN OPEN c FOR SELECT 1; END"],
    ["b", "total", "SELECT sum(n) FROM totals"],
    ["b", "audit", "BEGIN INSERT INTO log VALUES (1); END"],
    ["u", "audited", "audit"],
    ["b", "copy_all", "SELECT audit(total())"],
];

fn answer(sql: &str) -> Exchange {
    (query(sql), [done("X"), ready(b'T')].concat())
}

fn judge(over: &[Exchange], open: Option<Exchange>, keeps_snapshot: bool) -> Option<NoReplayReason> {
    let (recording, before) = (recording(over, open), PreparedSqlMap::new());
    let routines = Routines::new(CATALOG.iter().map(|row| row.map(str::as_bytes)));
    let script = ReplayScript::from_recording(&recording, &before, true).unwrap();
    assert!(!script.used_objects().has_effects(&routines));
    find_obstacle(&script, &routines, keeps_snapshot)
}

/// Judges a block with this statement. It is no obstacle as long as it has no answer, unless it
/// locks a table.
fn judge_answered(sql: &str) -> Option<NoReplayReason> {
    let open = Some((query(sql), Vec::new()));
    let locks_table = classify_sql(sql.as_bytes(), true).unwrap().locks_table;
    let before = judge(&[answer("BEGIN")], open, true);
    assert_eq!(before, LOCKS.filter(|_| locks_table), "{sql}");
    judge(&[answer("BEGIN"), answer(sql)], None, false)
}

#[test]
fn a_lock_that_was_granted_is_an_obstacle_wherever_it_hides() {
    for sql in [
        "SELECT pg_advisory_xact_lock(1)",
        "SELECT pg_catalog.\"pg_try_advisory_xact_lock_shared\"(1)",
        "LOCK t",
        "TRUNCATE t",
        "SELECT 1 FROM t FOR NO KEY UPDATE",
        "SELECT 1 FROM t FOR KEY SHARE",
        "INSERT INTO t VALUES (1) ON CONFLICT (a) DO UPDATE SET b = 1",
        "WITH x AS (DELETE FROM t) SELECT 1",
        "MERGE INTO t USING u ON true WHEN MATCHED THEN DO NOTHING",
        "SELECT 1; UPDATE t SET a = 1",
        "SELECT enter()",
        "SELECT list()",
        "INSERT INTO counted VALUES (1)",
        "INSERT INTO by_default DEFAULT VALUES",
        "TABLE locking_view",
        "DELETE FROM keyed",
        "UPDATE keyed SET id = 1",
    ] {
        assert_eq!(judge_answered(sql), LOCKS, "{sql}");
    }
}

#[test]
fn a_write_holds_a_key_unless_the_server_draws_it_or_it_stays() {
    let catalog = [
        ["i", "t", "id"],
        ["c", "t", "id"],
        ["i", "named", ""],
        ["c", "named", "name"],
        ["b", "note", "INSERT INTO t DEFAULT VALUES"],
        ["u", "noted", "note"],
    ];
    let routines = Routines::new(catalog.iter().map(|row| row.map(str::as_bytes)));
    let find = |over: &[Exchange], open| {
        let (recording, before) = (recording(over, open), PreparedSqlMap::new());
        find_held_locks(
            &ReplayScript::from_recording(&recording, &before, true).unwrap(),
            &routines,
        )
    };
    for (sql, holdings) in [
        ("SET LOCAL a.b = 1", HeldLocks::Nothing),
        ("SELECT name FROM named", HeldLocks::Reads),
        ("INSERT INTO keyless VALUES (1)", HeldLocks::Tables),
        ("INSERT INTO t DEFAULT VALUES", HeldLocks::Tables),
        ("INSERT INTO s.t (a) VALUES (1) RETURNING id", HeldLocks::Tables),
        ("UPDATE t SET a = 1 WHERE id = 1", HeldLocks::Tables),
        ("INSERT INTO t (a, ID) VALUES (1, 2)", HeldLocks::Keys),
        ("INSERT INTO t VALUES (1)", HeldLocks::Keys),
        ("INSERT INTO t (SELECT 1)", HeldLocks::Keys),
        ("INSERT INTO named (a) VALUES (1)", HeldLocks::Keys),
        ("WITH x AS (INSERT INTO t DEFAULT VALUES) SELECT", HeldLocks::Keys),
        ("UPDATE ONLY t SET a = f(t.where), id = 2", HeldLocks::Keys),
        ("DELETE FROM t", HeldLocks::Keys),
        ("INSERT INTO noted (a) VALUES (1)", HeldLocks::Keys),
        ("SELECT note()", HeldLocks::Keys),
        ("SET CONSTRAINTS ALL IMMEDIATE", HeldLocks::Keys),
    ] {
        assert_eq!(find(&[answer("BEGIN"), answer(sql)], None), holdings, "{sql}");
        let open = Some((query(sql), Vec::new()));
        assert_eq!(find(&[answer("BEGIN")], open), HeldLocks::Nothing, "{sql}");
    }
}

#[test]
fn only_a_lock_that_keeps_others_out_gets_a_mark() {
    let locks = |sql: &str| classify_sql(sql.as_bytes(), true).unwrap().locks_table;
    for sql in [
        "LOCK t",
        "BEGIN; LOCK t IN SHARE ROW EXCLUSIVE MODE",
        "VACUUM FULL",
        "DROP TABLE t",
    ] {
        assert!(locks(sql), "{sql}");
    }
    for sql in [
        "LOCK t IN ACCESS SHARE MODE",
        "VACUUM",
        "CREATE TEMP TABLE t ()",
        "TABLE t",
    ] {
        assert!(!locks(sql), "{sql}");
    }
}

#[test]
fn a_cursor_or_a_write_of_what_was_read_is_an_obstacle() {
    for sql in [
        "DECLARE c CURSOR FOR SELECT 1",
        "INSERT INTO t SELECT sum(n) FROM u",
        "INSERT INTO t TABLE u",
        "INSERT INTO t VALUES (total())",
        "INSERT INTO t SELECT * FROM unnest($1) AS x (a), u",
        "INSERT INTO t SELECT * FROM (VALUES (1)) AS x JOIN u ON true",
        "UPDATE t SET a = u.a FROM u",
        "DELETE FROM t USING u",
        "SELECT pg_notify('a', n) FROM u",
        "SELECT copy_all()",
        "SELECT a INTO new FROM u",
    ] {
        assert_eq!(judge_answered(sql), SNAPSHOT, "{sql}");
    }
}

#[test]
fn a_filter_that_stores_something_is_not_evaluated_twice() {
    let found = judge_answered("DELETE FROM t WHERE audit(a)");
    assert_eq!(found, Some(NoReplayReason::Statement));
    assert_eq!(judge_answered("DELETE FROM audited WHERE audited.a IN (1)"), None);
}

#[test]
fn reads_and_writes_of_given_values_are_no_obstacle() {
    for sql in [
        "SELECT total(), 'FOR UPDATE' FROM t",
        "INSERT INTO audited VALUES (1) ON CONFLICT DO NOTHING",
        "INSERT INTO t (a, b) SELECT * FROM UNNEST($1, $2) RETURNING a, b",
        "INSERT INTO t SELECT a, b FROM (VALUES (1, 2), (3, 4)) AS x (a, b) ORDER BY a, b",
        "UPDATE t SET a = a + 1 WHERE b IS DISTINCT FROM 1",
        "DELETE FROM t WHERE a = 1",
    ] {
        assert_eq!(judge_answered(sql), None, "{sql}");
    }
}

#[test]
fn a_snapshot_for_the_whole_transaction_is_an_obstacle_once_it_is_taken() {
    let parsed = (
        [parse("s", "TABLE t"), bare("S")].concat(),
        [bare("1"), ready(b'T')].concat(),
    );
    for (begin, is_default) in [
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", false),
        ("BEGIN; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE", false),
        ("BEGIN; SET transaction_isolation = 'serializable'", false),
        ("BEGIN", true),
    ] {
        let after = |next| judge(&[answer(begin), next], None, is_default);
        assert_eq!(after(answer("SAVEPOINT a")), None, "{begin}");
        assert_eq!(after(answer("SELECT 1")), SNAPSHOT, "{begin}");
        assert_eq!(after(parsed.clone()), SNAPSHOT, "{begin}");
    }
    assert!(keeps_snapshot(b"repeatable read") && keeps_snapshot(b"serializable"));
    assert!(!keeps_snapshot(b"READ COMMITTED") && !keeps_snapshot(b"read uncommitted"));
}

#[test]
fn a_result_that_has_begun_is_an_obstacle_while_more_of_it_can_come() {
    let suspend = |portal| {
        let sent = [parse("", "TABLE t"), bind(portal, ""), execute(portal), bare("S")];
        let seen = [bare("12"), row(&[b"1"]), bare("s"), ready(b'T')];
        [answer("BEGIN"), (sent.concat(), seen.concat())]
    };
    let then = |portal, sent| judge(&suspend(portal), Some((sent, Vec::new())), false);
    assert_eq!(judge(&suspend(""), None, false), SNAPSHOT);
    assert_eq!(then("", execute("")), SNAPSHOT);
    assert_eq!(then("p", group("SELECT 1")), SNAPSHOT);
    assert_eq!(then("", group("SELECT 1")), None);
    assert_eq!(then("p", group("COMMIT")), None);
    let partial = Some((query("TABLE t"), row(&[b"1"])));
    assert_eq!(judge(&[answer("BEGIN")], partial, false), SNAPSHOT);
}

#[test]
fn a_check_goes_only_before_a_write_that_takes_a_snapshot_anyway() {
    let read = |sql: &str| classify_sql(sql.as_bytes(), true).unwrap();
    for sql in [
        "INSERT INTO t VALUES (1)",
        "ALTER TABLE t ADD a int",
        "SAVEPOINT a; SELECT f()",
    ] {
        assert!(read(sql).writes_at_once, "{sql}");
    }
    for sql in [
        "SELECT 1",
        "LOCK t",
        "COMMIT",
        "SET TRANSACTION READ WRITE; DELETE FROM t",
    ] {
        assert!(!read(sql).writes_at_once, "{sql}");
    }
    assert!(read("INSERT INTO t VALUES (statement_timestamp())").needs_own_start);
}
