//! The question about an UPDATE or DELETE chooses the same rows as the statement.

use flightmode_pooler::replay::changed_rows::{find_count, ReportedRows, RowFilter};
use flightmode_pooler::replay::generated_uuids::steps::list_steps;
use flightmode_pooler::replay::xid_horizon::{XidBounds, XidHorizon};
use flightmode_wire::row::with_text_results;

use crate::wire::{bare, done, error, group, query, ready, recording};

fn bound(xid: u64, unique_below: u64) -> XidBounds {
    let [first, last] = [700, 900].map(|xmin| XidHorizon {
        xmin,
        last_commit: None,
    });
    XidBounds::new(first, last, Some(xid), unique_below)
}

#[test]
fn an_id_counts_only_if_nobody_can_have_got_it_again() {
    let list = |one: XidBounds| (one.before_unit, one.before_loss, one.lost_xid);
    assert_eq!(list(bound(900, 901)), (700, 900, Some(900)));
    assert_eq!(list(bound(900, 900)), (700, 900, None));
    assert_eq!(list(bound(900, 600)), (600, 600, None));
    assert!(bound(900, 901).build_key_query().ends_with("> '901'"));
    assert!(bound(900, 900).build_key_query().ends_with("> '900'"));
    assert!(bound(901, 902).build_key_query().ends_with("> '900'"));
}

fn ask(sql: &str) -> Option<String> {
    let question = RowFilter::parse(sql.as_bytes(), true)?.build_lock_query(&bound(905, 906));
    String::from_utf8(question).ok()
}

#[test]
fn the_question_has_the_table_and_the_filter_of_its_statement() {
    for (sql, rows) in [
        ("UPDATE t SET a = 1 -- all", "t "),
        (
            "; update ONLY s.t AS x set a = 'where' WHERE x.set = $2;",
            "ONLY s.t AS x WHERE x.set = $2",
        ),
        (
            "DELETE FROM t WHERE t.returning = (1) RETURNING *",
            "t WHERE t.returning = (1)",
        ),
        ("DELETE FROM t RETURNING a", "t "),
    ] {
        let question = ask(sql).unwrap();
        let lock = if sql.starts_with("DELETE") {
            "UPDATE"
        } else {
            "NO KEY UPDATE"
        };
        let end = format!("xmax FROM {rows} FOR {lock}) AS fm_rows (home, made, locked)");
        assert!(question.ends_with(&end), "{question}");
        assert!(question.contains("age('900'") && question.contains("made, '905'"));
    }
    assert_eq!((ask(""), ask("SELECT 1 FOR UPDATE")), (None, None));
}

#[test]
fn only_rows_that_the_client_was_told_of_are_asked_for() {
    for (answer, told) in [
        (done("UPDATE 12"), ReportedRows::Count(b"12")),
        (done("DELETE 0"), ReportedRows::Nothing),
        (error("23505"), ReportedRows::Nothing),
        (bare("s"), ReportedRows::NoCount),
    ] {
        let seen = [bare("12"), answer, ready(b'T')].concat();
        let recording = recording(&[(query("BEGIN"), ready(b'T')), (group("x"), seen)], None);
        let all = list_steps(&recording.exchanges().unwrap()).unwrap();
        assert_eq!(find_count(&all[2..]), told);
    }
}

#[test]
fn the_question_keeps_the_parameters_and_gets_text() {
    let parameters = b"\0\x01\0\x01\0\x02\0\0\0\x01x\xff\xff\xff\xff";
    let values = [&parameters[..], b"\0\x02\0\x01\0\x01"].concat();
    assert_eq!(with_text_results(&values), Some([&parameters[..], b"\0\0"].concat()));
}
