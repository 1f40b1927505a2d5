//! What a function or table can do reaches every statement that names it.

use flightmode_pooler::replay::script::{PreparedSqlMap, ReplayScript};
use flightmode_pooler::routines::Routines;
use flightmode_pooler::statement::Pin;

use crate::wire::{query, recording};

fn routines(rows: &[[&str; 3]]) -> Routines {
    Routines::new(rows.iter().map(|row| row.map(str::as_bytes)))
}

fn has_effects(routines: &Routines, sql: &str) -> bool {
    let (recording, before) = (recording(&[], Some((query(sql), Vec::new()))), PreparedSqlMap::new());
    ReplayScript::from_recording(&recording, &before, true)
        .unwrap()
        .used_objects()
        .has_effects(routines)
}

#[test]
fn an_effect_reaches_all_users_through_a_cycle_and_no_others() {
    let all = routines(&[
        ["u", "orders", "audit"],
        ["b", "audit", "BEGIN PERFORM Again(); PERFORM harmless(); END"],
        ["b", "again", "SELECT audit(), public.send()"],
        ["b", "harmless", "SELECT 'send()' -- send()"],
        ["o", "send", ""],
    ]);
    assert!(has_effects(&all, "INSERT INTO public.ORDERS DEFAULT VALUES"));
    assert!(!has_effects(&all, "SELECT harmless(), 'orders' FROM \"Orders\""));
}

#[test]
fn a_body_that_hides_what_it_runs_has_effects() {
    for body in ["BEGIN EXECUTE q; END", "COPY t TO '/x'", "SELECT 'open"] {
        let all = routines(&[["b", "f", body]]);
        assert!(has_effects(&all, "SELECT f()") && all.has_any_effects(), "{body}");
    }
    assert!(!routines(&[["x", "setval", ""], ["b", "f", "SELECT 1"]]).has_any_effects());
}

#[test]
fn every_kind_of_statement_shows_what_it_uses() {
    let all = routines(&[["o", "send", ""]]);
    for sql in [
        "BEGIN; SELECT send()",
        "TABLE send",
        "TRUNCATE send",
        "DECLARE c CURSOR FOR SELECT send()",
        "SELECT set_config('a.b', send(), true)",
        "DO 'hidden'",
    ] {
        assert!(has_effects(&all, sql), "{sql}");
    }
}

#[test]
fn an_operator_with_effects_concerns_every_statement() {
    let all = routines(&[["o", "send", ""], ["u", "*", "send"]]);
    assert!(has_effects(&all, "SELECT 1"));
}

#[test]
fn a_name_is_found_as_the_server_stores_it() {
    let all = routines(&[["o", &"n".repeat(63), ""], ["o", "grüße", ""]]);
    assert!(has_effects(&all, &format!("SELECT {}()", "n".repeat(70))));
    assert!(!has_effects(&all, &format!("SELECT {}()", "n".repeat(62))));
    assert!(all.has_effects(b"gr\xfc\xdfe"));
}

#[test]
fn only_state_that_outlives_the_transaction_pins_a_caller() {
    let all = routines(&[
        ["b", "take", "SELECT pg_try_advisory_lock(k)"],
        ["b", "outer", "SELECT take(1), set_config('a.b', 'c', false)"],
        [
            "b",
            "brief",
            "SELECT pg_advisory_xact_lock(1), set_config('a.b', 'c', true)",
        ],
    ]);
    let pins = |name: &str| all.pins_for_call(name.as_bytes()).collect::<Vec<_>>();
    assert_eq!(pins("take"), [Pin::AdvisoryLock]);
    assert_eq!(pins("outer"), [Pin::AdvisoryLock, Pin::Setting]);
    assert_eq!(pins("brief"), []);
}
