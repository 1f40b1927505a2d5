//! Tests of how a session's settings follow its transactions.

use std::rc::Rc;

use flightmode_pooler::guc::{ReportedParameters, SettingValues, Settings};
use proptest::prelude::*;

fn settings() -> Settings {
    Settings::new(SettingValues::from([(b"a".to_vec(), b"1".to_vec())]))
}

#[test]
fn pitfall_03_a_rollback_takes_settings_back() {
    let mut known = settings();
    known.set(b"a", Some(b"2"));
    known.set(b"b", Some(b"3"));
    known.set(b"a", None);
    known.rollback();
    assert_eq!(known.values(), settings().values());
}

#[test]
fn pitfall_03_savepoints_take_back_what_came_after_them() {
    let mut known = settings();
    known.set(b"a", Some(b"2"));
    known.add_savepoint(b"s");
    known.set(b"a", Some(b"3"));
    known.add_savepoint(b"s");
    known.set(b"a", Some(b"4"));
    known.rollback_to(b"s");
    assert_eq!(known.get(b"a"), Some(&b"3"[..]), "the inner one of that name");
    known.release_savepoint(b"s");
    known.rollback_to(b"s");
    assert_eq!(known.get(b"a"), Some(&b"2"[..]), "the outer one of that name");
    known.commit();
    known.rollback();
    assert_eq!(known.get(b"a"), Some(&b"2"[..]));
}

#[test]
fn pitfall_04_a_server_is_rid_of_the_last_clients_settings() {
    let server = SettingValues::from([
        (b"role".to_vec(), b"boss".to_vec()),
        (b"statement_timeout".to_vec(), b"1ms".to_vec()),
        (b"a".to_vec(), b"1".to_vec()),
    ]);
    let changes = settings().changes_from(&server);
    assert_eq!(
        changes,
        [(b"role".to_vec(), None), (b"statement_timeout".to_vec(), None)]
    );
}

#[test]
fn pitfall_04_a_role_is_taken_after_everything_else() {
    let mut known = settings();
    known.set(b"role", Some(b"app"));
    known.set(b"zone", Some(b"x"));
    let names: Vec<_> = known
        .changes_from(&SettingValues::new())
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    assert_eq!(names, [&b"a"[..], b"zone", b"role"]);
}

#[test]
fn reset_all_leaves_the_role_as_postgres_does() {
    let mut known = settings();
    known.set(b"role", Some(b"app"));
    known.set(b"b", Some(b"3"));
    known.reset_all();
    assert_eq!(known.values().keys().collect::<Vec<_>>(), [&b"a"[..], b"role"]);
    known.rollback();
    assert_eq!(known.values(), settings().values());
    known.set(b"role", Some(b"app"));
    known.discard_all();
    assert_eq!(known.values(), settings().values());
}

#[test]
fn a_reset_goes_back_to_what_the_client_came_with_and_its_server_does_not() {
    let came = (b"a".to_vec(), Some(b"1".to_vec()));
    let mut known = settings();
    for reset in [
        |known: &mut Settings| known.set(b"a", None),
        Settings::reset_all,
        Settings::discard_all,
    ] {
        known.set(b"a", Some(b"2"));
        assert!(!known.needs_reapply());
        reset(&mut known);
        assert_eq!(known.get(b"a"), Some(&b"1"[..]));
        assert_eq!(known.to_reapply(), std::slice::from_ref(&came));
        known.on_reapplied();
        known.commit();
    }
    known.set(b"a", None);
    known.set(b"a", Some(b"3"));
    let last = [(b"a".to_vec(), Some(b"3".to_vec()))];
    assert_eq!(known.to_reapply(), last, "it is given what was said last");
    known.on_reapplied();
    known.set(b"b", None);
    assert!(!known.needs_reapply(), "it did not come with that");
}

#[test]
fn pitfall_03_a_reset_before_a_savepoint_is_made_good_whatever_came_after_it() {
    let mut known = settings();
    known.set(b"a", None);
    known.add_savepoint(b"s");
    known.set(b"a", Some(b"2"));
    known.rollback_to(b"s");
    known.commit();
    let came = [(b"a".to_vec(), Some(b"1".to_vec()))];
    assert_eq!(known.to_reapply(), came, "the server has its own again");
    // This is pipelined, so the proxy has restored nothing in between.
    known.set(b"a", Some(b"2"));
    known.rollback();
    assert_eq!(known.to_reapply(), came);
}

#[test]
fn pitfall_01_a_client_hears_what_differs_at_its_next_server() {
    let mut told = ReportedParameters::default();
    told.on_status(b"TimeZone", b"UTC");
    let server = SettingValues::from([
        (b"TimeZone".to_vec(), b"UTC".to_vec()),
        (b"server_version".to_vec(), b"16.1".to_vec()),
    ]);
    let news = [(b"server_version".to_vec(), b"16.1".to_vec())];
    assert_eq!(told.diff_with_server(&Rc::new(server.clone())), news);
    assert_eq!(told.diff_with_server(&Rc::new(server.clone())), []);
}

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Option<u8>),
    ResetAll,
    Savepoint(u8),
    RollbackTo(u8),
    Release(u8),
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0u8..4, proptest::option::of(0u8..4)).prop_map(|(name, value)| Step::Set(name, value)),
        1 => Just(Step::ResetAll),
        2 => (0u8..3).prop_map(Step::Savepoint),
        2 => (0u8..3).prop_map(Step::RollbackTo),
        1 => (0u8..3).prop_map(Step::Release),
    ]
}

proptest! {
    /// Compares with a simple model, in which a savepoint is a copy of all settings.
    #[test]
    fn pitfall_03_savepoints_are_copies(
        steps in proptest::collection::vec(any_step(), 0..60),
        commits: bool,
    ) {
        let mut known = settings();
        let mut model = known.values().clone();
        let mut copies: Vec<(u8, SettingValues)> = Vec::new();
        for step in steps {
            match step {
                Step::Set(name, value) => {
                    known.set(&[name], value.map(|value| [value]).as_ref().map(|v| &v[..]));
                    match value {
                        Some(value) => model.insert(vec![name], vec![value]),
                        None => model.remove(&vec![name]),
                    };
                }
                Step::ResetAll => {
                    known.reset_all();
                    model.clone_from(settings().values());
                }
                Step::Savepoint(name) => {
                    known.add_savepoint(&[name]);
                    copies.push((name, model.clone()));
                }
                Step::RollbackTo(name) => {
                    known.rollback_to(&[name]);
                    if let Some(at) = copies.iter().rposition(|(found, _)| *found == name) {
                        model = copies[at].1.clone();
                        copies.truncate(at + 1);
                    }
                }
                Step::Release(name) => {
                    known.release_savepoint(&[name]);
                    if let Some(at) = copies.iter().rposition(|(found, _)| *found == name) {
                        copies.truncate(at);
                    }
                }
            }
            prop_assert_eq!(known.values(), &model);
        }
        if commits {
            known.commit();
            known.rollback();
            prop_assert_eq!(known.values(), &model);
        } else {
            known.rollback();
            let start = settings();
            prop_assert_eq!(known.values(), start.values());
        }
    }

    #[test]
    fn changes_bring_any_server_to_the_clients_settings(
        client in proptest::collection::btree_map(0u8..6, 0u8..3, 0..6),
        server in proptest::collection::btree_map(0u8..6, 0u8..3, 0..6),
    ) {
        let values = |map: std::collections::BTreeMap<u8, u8>| -> SettingValues {
            map.into_iter().map(|(name, value)| (vec![name], vec![value])).collect()
        };
        let (client, mut server) = (Settings::new(values(client)), values(server));
        for (name, value) in client.changes_from(&server) {
            match value {
                Some(value) => server.insert(name, value),
                None => server.remove(&name),
            };
        }
        prop_assert_eq!(client.values(), &server);
    }
}
