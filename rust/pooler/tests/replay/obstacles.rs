//! A unit that relies on a lock or a snapshot of its lost server does not go on.

use flightmode_pooler::replay::effects::{Effects, count_guarded_requests};
use flightmode_pooler::replay::keeps_snapshot;
use flightmode_pooler::replay::obstacles::find_obstacle;
use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};

use crate::wire::{bare, bind, done, execute, group, parse, query, ready, recording, row};

type Exchange = (Vec<u8>, Vec<u8>);

const SNAPSHOT: Option<NoReplayReason> = Some(NoReplayReason::Snapshot);

fn answer(sql: &str) -> Exchange {
    (query(sql), [done("X"), ready(b'T')].concat())
}

fn judge(over: &[Exchange], open: Option<Exchange>, keeps_snapshot: bool) -> Option<NoReplayReason> {
    let (recording, before) = (recording(over, open), PreparedSqlMap::new());
    let script = ReplayScript::from_recording(&recording, &before, true).unwrap();
    find_obstacle(&script, Effects::default(), keeps_snapshot)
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
fn a_write_is_an_obstacle_once_its_tag_has_come() {
    for tag in ["INSERT 0 1", "UPDATE 0", "DELETE 2"] {
        let write = (query("any write"), [done(tag), ready(b'T')].concat());
        let unanswered = Some((write.0.clone(), Vec::new()));
        assert_eq!(judge(&[answer("BEGIN")], unanswered, false), None);
        assert_eq!(
            judge(&[answer("BEGIN"), write], None, false),
            Some(NoReplayReason::Strict)
        );
    }
}

#[test]
fn each_reported_effect_has_its_reason_and_an_unreadable_report_has_all() {
    use NoReplayReason::{Effects as Outside, Locks, OptedOut, SessionState, Snapshot, Strict};
    for (report, exclusion, obstacle) in [
        ("0", None, None),
        ("3", None, Some(Strict)),
        ("2", None, Some(Locks)),
        ("4", None, Some(Snapshot)),
        ("8", Some(Outside), None),
        ("16", Some(OptedOut), None),
        ("32", Some(SessionState), None),
        ("what", Some(Outside), Some(Strict)),
    ] {
        let mut effects = Effects::default();
        effects.on_report(report.as_bytes());
        effects.on_report(b"0");
        assert_eq!(
            (effects.find_exclusion(), effects.find_obstacle()),
            (exclusion, obstacle),
            "{report}"
        );
    }
}

#[test]
fn the_guard_covers_each_request_that_has_begun() {
    for (tags, requests) in [
        ("QQ", "2"),
        ("PBESPBEH", "2"),
        ("SBES", "2"),
        ("PBEQ", "1"),
        ("SH", "1"),
    ] {
        assert_eq!(count_guarded_requests(tags.bytes()), requests.as_bytes(), "{tags}");
    }
}
