//! A unit that relies on a lock or a snapshot of its lost server does not go on.

use flightmode_pooler::replay::keeps_snapshot;
use flightmode_pooler::replay::obstacles::find_obstacle;
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};
use flightmode_pooler::routines::Routines;

use crate::wire::{bare, bind, done, execute, group, parse, query, ready, recording, row};

type Exchange = (Vec<u8>, Vec<u8>);

const LOCKS: Option<NoReplayReason> = Some(NoReplayReason::Locks);
const SNAPSHOT: Option<NoReplayReason> = Some(NoReplayReason::Snapshot);
const CATALOG: [[&str; 3]; 11] = [
    ["b", "migrate", "BEGIN ALTER TABLE t ADD a int; END"],
    ["b", "enter", "SELECT pg_advisory_xact_lock(1)"],
    ["b", "count_up", "BEGIN UPDATE totals SET n = n + 1; END"],
    ["u", "counted", "count_up"],
    ["u", "by_default", "pg_try_advisory_xact_lock"],
    ["t", "locking_view", "lock from"],
    ["b", "list", "BEGIN OPEN c FOR SELECT 1; END"],
    ["b", "total", "SELECT sum(n) FROM totals"],
    ["b", "audit", "BEGIN INSERT INTO log VALUES (1); END"],
    ["w", "audited", "audit"],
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

/// Judges a block with this statement. It is no obstacle as long as it has no answer.
fn judge_answered(sql: &str) -> Option<NoReplayReason> {
    let open = Some((query(sql), Vec::new()));
    let before = judge(&[answer("BEGIN")], open, true);
    assert_eq!(before, None, "{sql}");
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
        "WITH x AS (DELETE FROM t) SELECT 1",
        "SELECT enter()",
        "SELECT list()",
        "SELECT migrate()",
        "TABLE by_default",
        "TABLE locking_view",
    ] {
        assert_eq!(judge_answered(sql), LOCKS, "{sql}");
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
fn an_answered_write_is_an_obstacle_wherever_it_hides() {
    for sql in [
        "INSERT INTO t VALUES (1)",
        "SELECT 1; UPDATE t SET a = 1",
        "DELETE FROM t",
        "MERGE INTO t USING u ON true WHEN MATCHED THEN DO NOTHING",
        "WITH x AS (INSERT INTO t DEFAULT VALUES) SELECT",
        "SELECT a INTO new FROM u",
        "SELECT pg_notify('a', n) FROM u",
        "NOTIFY a",
        "SELECT copy_all()",
        "SELECT count_up()",
    ] {
        assert_eq!(judge_answered(sql), Some(NoReplayReason::Strict), "{sql}");
    }
}

#[test]
fn a_plain_read_is_no_obstacle_but_a_cursor_is() {
    assert_eq!(judge_answered("SELECT total(), 'FOR UPDATE' FROM audited"), None);
    assert_eq!(judge_answered("DECLARE c CURSOR FOR SELECT 1"), SNAPSHOT);
}
