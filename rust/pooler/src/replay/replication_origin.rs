//! Takes a replication origin for a server, and notes the transaction IDs that a replay needs.
//!
//! A logical consumer that filters by origin skips what a server with an origin writes, and a slot
//! can appear at any moment. So no server takes an origin while `wal_level` is `logical`. Only a
//! restart changes that setting, and no slot can read the WAL from before it.
//!
//! A *check* goes to the server ahead of an exchange, in a group of its own. It costs no round
//! trip, and the session never sees its answer. A block gets one before its first write, to learn
//! its ID.

use bytes::{Buf, BytesMut};
use flightmode_wire::client::{Bind, FromClient, Parse, StatementOrPortal};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{Peer, HEADER};
use flightmode_wire::row::parse_data_row;

use super::xid_horizon::{SeenCommit, XidHorizon};
use super::{keeps_snapshot, split_messages, ISOLATION, SETTING};

const ALLOWS_SLOTS: &str = "pg_catalog.current_setting('wal_level') OPERATOR(pg_catalog.=) 'logical'";
const LAST_COMMIT: &str = "CASE WHEN pg_catalog.current_setting('track_commit_timestamp') \
    OPERATOR(pg_catalog.=) 'on' THEN (SELECT pg_catalog.concat(xid, ' ', \
    pg_catalog.encode(pg_catalog.timestamptz_send(timestamp), 'hex')) \
    FROM pg_catalog.pg_last_committed_xact()) END";
/// An older release has not created the function.
pub const TAKES_MARKS: &str = "pg_catalog.to_regproc('pg_catalog.flightmode_mark_table_lock') IS NOT NULL";
const FLOOR: &str = "pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())";
/// Takes a free origin. The steward creates the function
/// (`flightmode/postgres/replication_origins.py`).
const TAKE: &str = "DO $$ BEGIN
    IF NOT pg_is_in_recovery() AND current_setting('track_commit_timestamp')::bool
        AND has_function_privilege(to_regproc('flightmode_take_origin'), 'execute')
        AND NOT (ALLOWS_SLOTS)
    THEN PERFORM set_config('flightmode.origin', concat(flightmode_take_origin()), true); END IF;
END $$";
/// `TAKE` may wait a moment for a lock. A role's short timeout would then fail the login.
const BEFORE_TAKE: &str = "SELECT \
    pg_catalog.set_config('statement_timeout', '0', true), \
    pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true), \
    pg_catalog.set_config('role', 'none', true), \
    pg_catalog.set_config('flightmode.origin', '', true)";
const TAKE_NAME: &[u8] = b"fm_take";
const WATCH_NAME: &[u8] = b"fm_watch";
/// `timestamptz`, and `bool`.
const WATCH_TYPES: &[u8] = &[0, 0, 4, 160, 0, 0, 0, 16];

/// What a check does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OriginCheck {
    /// Takes an origin, if there can be no consumer.
    Take,
    /// Only carries the mark for a table lock, on a server without an origin.
    Mark,
    /// Notes the IDs, on a server that has an origin.
    Watch {
        /// The time that commits without a token get from now on.
        micros: i64,
        /// Whether it runs inside the client's transaction.
        is_inside: bool,
        /// Whether the server has the statement.
        is_prepared: bool,
    },
}

/// What a check has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub struct CheckResult {
    /// No later transaction gets a lower ID. Inside a transaction, it is that one's ID.
    pub floor: u64,
    pub horizon: XidHorizon,
    pub allows_slots: bool,
    pub takes_marks: bool,
    /// The server has made temporary objects at some time.
    pub has_temporary: bool,
    pub opts_out: bool,
    pub keeps_snapshots: bool,
    /// The origin that `OriginCheck::Take` has got.
    pub origin: Option<u32>,
}

/// Why a check has found nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckFailure {
    Cancelled,
    Refused,
}

impl OriginCheck {
    /// Appends its messages, up to the Sync. `mark` is the SQL that marks a table lock.
    pub fn write(self, mark: Option<&str>, out: &mut Vec<u8>) {
        let facts = |floor: &str| {
            format!(
                "SELECT {floor}, pg_catalog.pg_snapshot_xmin(pg_catalog.pg_current_snapshot()), \
                 {LAST_COMMIT}, {ALLOWS_SLOTS}, {TAKES_MARKS}, pg_catalog.pg_my_temp_schema(), \
                 pg_catalog.current_setting('{SETTING}', true), \
                 pg_catalog.current_setting('{ISOLATION}')"
            )
        };
        if let Some(mark) = mark {
            write_statements(&[mark], out);
        }
        match self {
            Self::Take => {
                let take = TAKE.replace("ALLOWS_SLOTS", ALLOWS_SLOTS);
                let last = facts(FLOOR) + ", current_setting('flightmode.origin')";
                write_statements(&[BEFORE_TAKE, &take, &last], out);
            }
            Self::Mark => (),
            Self::Watch {
                micros,
                is_inside,
                is_prepared,
            } => {
                if !is_prepared {
                    let floor = format!("CASE WHEN $2 THEN pg_catalog.pg_current_xact_id() ELSE {FLOOR} END");
                    let sql = facts(&floor) + ", pg_catalog.flightmode_set_token('0/1', $1)";
                    write_prepare(WATCH_NAME, sql.as_bytes(), WATCH_TYPES, out);
                }
                // Two binary values, and results as text.
                let mut bound = *b"\0\x01\0\x01\0\x02\0\0\0\x08........\0\0\0\x01.\0\0";
                bound[10..18].copy_from_slice(&micros.to_be_bytes());
                bound[22] = u8::from(is_inside);
                write_execute(WATCH_NAME, &bound, out);
                FromClient::Close(StatementOrPortal::Portal(WATCH_NAME)).write(out);
            }
        }
        FromClient::Sync.write(out);
    }
}

fn write_statements(statements: &[&str], out: &mut Vec<u8>) {
    for sql in statements {
        write_prepare(TAKE_NAME, sql.as_bytes(), &[], out);
        write_execute(TAKE_NAME, &[0; 6], out);
    }
    FromClient::Close(StatementOrPortal::Portal(TAKE_NAME)).write(out);
    FromClient::Close(StatementOrPortal::Statement(TAKE_NAME)).write(out);
}

/// Appends the messages that replace one of the proxy's own statements.
pub(super) fn write_prepare(name: &[u8], sql: &[u8], types: &[u8], out: &mut Vec<u8>) {
    FromClient::Close(StatementOrPortal::Portal(name)).write(out);
    FromClient::Close(StatementOrPortal::Statement(name)).write(out);
    Parse { name, sql, types }.write(out);
}

/// Appends the messages that run such a statement, in a portal of the same name.
pub(super) fn write_execute(name: &[u8], values: &[u8], out: &mut Vec<u8>) {
    let (portal, statement, max_rows) = (name, name, 0);
    let bind = Bind {
        portal,
        statement,
        values,
    };
    FromClient::Bind(bind).write(out);
    FromClient::Execute { portal, max_rows }.write(out);
}

/// What the start of a server's output says about the check in flight.
#[derive(Debug, PartialEq, Eq)]
pub enum CheckAnswer {
    Incomplete,
    /// The server has ended its session. Its error is left for the session.
    Ended,
    Over(Result<CheckResult, CheckFailure>),
}

/// Removes a check's answer from the start of `unread`, once all of it is there. Notifications and
/// parameters in between stay.
pub fn take_answer(unread: &mut BytesMut) -> CheckAnswer {
    let (mut length, mut kept) = (0, Vec::new());
    let (mut answer, mut found) = (CheckAnswer::Incomplete, Err(CheckFailure::Refused));
    for message in split_messages(Peer::Server, unread) {
        let body = &message[HEADER..];
        match message[0] {
            b'A' | b'S' => kept.extend_from_slice(message),
            b'D' => found = parse_check_row(body).ok_or(CheckFailure::Refused),
            b'E' => match ErrorFields::read(body) {
                Ok(report) if report.is_fatal() => {
                    answer = CheckAnswer::Ended;
                    break;
                }
                Ok(report) if report.sqlstate() == Some("57014") => {
                    found = Err(CheckFailure::Cancelled);
                }
                _ => found = Err(CheckFailure::Refused),
            },
            b'Z' => answer = CheckAnswer::Over(found),
            _ => (),
        }
        length += message.len();
        if answer != CheckAnswer::Incomplete {
            break;
        }
    }
    if answer != CheckAnswer::Incomplete {
        unread.advance(length - kept.len());
        unread[..kept.len()].copy_from_slice(&kept);
    }
    answer
}

/// How the mark has ended, which is the first statement of its check. `None` if `unread` does not
/// show that yet, or if the server has ended its session.
pub fn find_mark_outcome(unread: &[u8]) -> Option<Result<(), ErrorFields<'_>>> {
    let end = split_messages(Peer::Server, unread).find(|message| b"CEZ".contains(&message[0]))?;
    if end[0] == b'C' {
        return Some(Ok(()));
    }
    let report =
        ErrorFields::read(&end[HEADER..]).unwrap_or_else(|_| ErrorFields::new("ERROR", "XX000", "unexpected reply"));
    (!report.is_fatal()).then_some(Err(report))
}

/// Reads `LAST_COMMIT`. Its ID has 32 bits, and takes the others from an ID `near` it.
fn parse_last_commit(text: &[u8], near: u64) -> Option<SeenCommit> {
    let (xid, time) = std::str::from_utf8(text).ok()?.split_once(' ')?;
    let ahead = xid.parse::<u32>().ok()?.wrapping_sub(near as u32) as i32;
    Some(SeenCommit {
        xid: near.checked_add_signed(i64::from(ahead))?,
        // A role can give its own commit any time, also `infinity`.
        micros: (i64::from_str_radix(time, 16).ok()).filter(|micros| *micros < 1 << 60)?,
    })
}

fn parse_check_row(row: &[u8]) -> Option<CheckResult> {
    let [floor, xmin, commit, slots, marks, Some(temporary), setting, level, origin] = parse_data_row(row)?[..] else {
        return None;
    };
    let number = |text| std::str::from_utf8(text).ok()?.parse::<u64>().ok();
    let xmin = number(xmin?)?;
    Some(CheckResult {
        floor: number(floor?)?,
        horizon: XidHorizon {
            xmin,
            last_commit: commit.and_then(|text| parse_last_commit(text, xmin)),
        },
        allows_slots: slots? == b"t",
        takes_marks: marks? == b"t",
        has_temporary: temporary != b"0",
        opts_out: setting.is_some_and(super::forbids_replay),
        keeps_snapshots: level.is_some_and(keeps_snapshot),
        origin: origin.and_then(number).map(|origin| origin as u32),
    })
}
