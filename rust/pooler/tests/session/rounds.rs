//! Tests that the fast path leaves a session in the same state as single messages would.

use flightmode_wire::client::{Bind, FromClient, Parse, StatementOrPortal};
use flightmode_wire::round::RequestForm;
use flightmode_wire::server::{FromServer, TxStatus};
use proptest::prelude::*;

use crate::client::Client;

const TEXTS: [&str; 14] = [
    "select 1",
    "insert into t values (1)",
    "begin",
    "begin",
    "commit",
    "rollback",
    "commit and chain",
    "savepoint s",
    "release s",
    "rollback to s",
    "set a to 1",
    "set local a to 2",
    "create temp table t (a int)",
    "select 1/0",
];

/// The form of a request.
#[derive(Clone, Copy, Debug)]
enum How {
    Query,
    Unnamed,
    /// A named statement, which is prepared first if necessary.
    Named,
}

/// A model of a server's tags and transaction status.
struct Database {
    status: TxStatus,
}

impl Database {
    /// Runs a statement, and returns its tag. `None` for an error.
    fn runs(&mut self, sql: &str) -> Option<&'static str> {
        let (tag, after) = match (sql, self.status) {
            ("commit", TxStatus::Idle | TxStatus::Open) => ("COMMIT", TxStatus::Idle),
            ("commit" | "rollback", _) => ("ROLLBACK", TxStatus::Idle),
            ("commit and chain", TxStatus::Open) => ("COMMIT", TxStatus::Open),
            ("commit and chain", TxStatus::Failed) | ("rollback to s", TxStatus::Failed | TxStatus::Open) => {
                ("ROLLBACK", TxStatus::Open)
            }
            ("savepoint s" | "release s" | "rollback to s" | "commit and chain", TxStatus::Idle)
            | ("select 1/0", _)
            | (_, TxStatus::Failed) => {
                if self.status == TxStatus::Open {
                    self.status = TxStatus::Failed;
                }
                return None;
            }
            ("begin", _) => ("BEGIN", TxStatus::Open),
            ("savepoint s", _) => ("SAVEPOINT", self.status),
            ("release s", _) => ("RELEASE", self.status),
            ("select 1", _) => ("SELECT 1", self.status),
            ("set a to 1" | "set local a to 2", _) => ("SET", self.status),
            ("create temp table t (a int)", _) => ("CREATE TABLE", self.status),
            _ => ("INSERT 0 1", self.status),
        };
        self.status = after;
        Some(tag)
    }
}

fn parse(name: &'static [u8], sql: &'static str) -> FromClient<'static> {
    FromClient::Parse(Parse {
        name,
        sql: sql.as_bytes(),
        types: b"",
    })
}

/// The messages of one request.
fn round(how: How, sql: &'static str) -> Vec<FromClient<'static>> {
    let (opening, statement) = match how {
        How::Query => return vec![FromClient::Query(sql.as_bytes())],
        How::Unnamed => (vec![parse(b"", sql)], &b""[..]),
        How::Named => (vec![], sql.as_bytes()),
    };
    let bind = Bind {
        portal: b"",
        statement,
        values: &[0; 6],
    };
    let execute = FromClient::Execute {
        portal: b"",
        max_rows: 0,
    };
    let portal = FromClient::Describe(StatementOrPortal::Portal(b""));
    let rest = [FromClient::Bind(bind), portal, execute, FromClient::Sync];
    [opening, rest.to_vec()].concat()
}

/// Handles the request message by message. Without a `tag`, it fails.
fn goes_by_messages(client: &mut Client, how: How, said: &[FromClient], tag: Option<&str>, after: TxStatus) {
    for message in said {
        client.says(message);
    }
    let opening = match how {
        How::Query => vec![],
        How::Unnamed => vec![FromServer::ParseComplete, FromServer::BindComplete],
        How::Named => vec![FromServer::BindComplete],
    };
    if let Some(tag) = tag {
        for message in &opening {
            client.hears(message);
        }
        if !opening.is_empty() {
            client.hears(&FromServer::NoData);
        }
        client.done(tag);
    } else {
        client.fails();
    }
    client.ready(after);
}

/// Handles the request on the fast path, if the session allows that.
fn goes_in_one_piece(
    client: &mut Client,
    how: How,
    said: &[FromClient],
    sql: &str,
    tag: Option<&str>,
    after: TxStatus,
) -> bool {
    let session = &client.session;
    let (plain, way) = match how {
        How::Query => (session.classify_fast(sql.as_bytes(), true), RequestForm::Query),
        How::Unnamed => (session.classify_fast(sql.as_bytes(), false), RequestForm::Unnamed(0)),
        How::Named => (session.classify_fast_prepared(sql.as_bytes()), RequestForm::Named),
    };
    let (Some(plain), Some(tag), true) = (plain, tag, session.allows_fast_path()) else {
        return false;
    };
    if plain.after != after {
        return false;
    }
    let mut raw = Vec::new();
    for message in said {
        message.write(&mut raw);
    }
    client
        .session
        .on_round_done(&plain, way, &raw, tag.as_bytes(), &mut client.budget);
    true
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn a_round_leaves_what_its_messages_would_have_left(
        steps in proptest::collection::vec(
            (
                proptest::sample::select(&[How::Query, How::Unnamed, How::Named][..]),
                proptest::sample::select(&TEXTS[..]),
            ),
            1..12,
        ),
    ) {
        let (mut one, mut other) = (Client::new(), Client::new());
        let mut database = Database { status: TxStatus::Idle };
        let mut names = Vec::new();
        for (how, sql) in steps {
            if matches!(how, How::Named) && !names.contains(&sql) && database.status == TxStatus::Idle {
                names.push(sql);
                for client in [&mut one, &mut other] {
                    client.says(&parse(sql.as_bytes(), sql));
                    client.says(&FromClient::Sync);
                    client.hears(&FromServer::ParseComplete);
                    client.ready(TxStatus::Idle);
                }
            }
            let how = if names.contains(&sql) { how } else { How::Query };
            let said = round(how, sql);
            let tag = database.runs(sql);
            let after = database.status;
            goes_by_messages(&mut one, how, &said, tag, after);
            if !goes_in_one_piece(&mut other, how, &said, sql, tag, after) {
                goes_by_messages(&mut other, how, &said, tag, after);
            }
            prop_assert_eq!(format!("{:?}", one.session), format!("{:?}", other.session), "{}", sql);
            prop_assert_eq!(one.budget, other.budget);
        }
        prop_assert_eq!(one.loses(), other.loses());
    }
}

/// The comparison above would also pass if nothing ever took the fast path.
#[test]
fn a_transaction_goes_in_rounds_from_its_begin_to_its_end() {
    let (mut client, mut database) = (Client::new(), Database { status: TxStatus::Idle });
    for sql in [
        "begin",
        "select 1",
        "savepoint s",
        "release s",
        "insert",
        "commit",
        "begin",
        "rollback",
    ] {
        let (said, tag) = (round(How::Query, sql), database.runs(sql));
        let went = goes_in_one_piece(&mut client, How::Query, &said, sql, tag, database.status);
        assert!(went, "{sql}");
    }
    assert!(client.session.may_release_server());
    assert_eq!(client.budget.used_bytes(), 0);
}

#[test]
fn what_binds_a_client_or_is_left_open_is_no_round() {
    let mut client = Client::new();
    for (sql, after) in [("set a to 1", None), ("commit", None), ("select 1; begin", None)] {
        let found = client.session.classify_fast(sql.as_bytes(), true);
        assert_eq!(found.map(|plain| plain.after), after, "{sql}");
    }
    client.query("begin", "BEGIN", TxStatus::Open);
    for sql in [
        "commit and chain",
        "rollback to s",
        "begin",
        "set local a to 1",
        "prepare transaction 'a'",
    ] {
        assert!(client.session.classify_fast(sql.as_bytes(), true).is_none(), "{sql}");
    }
    client.asks("select 1/0");
    client.fails();
    client.ready(TxStatus::Failed);
    assert!(!client.session.allows_fast_path());
}
