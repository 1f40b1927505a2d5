//! Detects changes that make an open session stale: of its default settings (`ALTER ROLE … SET`),
//! and of tables.
//!
//! Without a proxy, a client that connects after such a change gets a new session. So the proxy
//! asks each server for a *baseline* at its login, and again when it is the first server of a new
//! client. Changes that pass through this proxy need no query (`pooler::invalidation`).

use flightmode_pooler::guc::SettingValues;
use flightmode_wire::row::parse_data_row;

/// Clients that arrive within this time share one query.
pub const ASKED_FOR_S: f64 = 0.002;

/// A server's baseline: fingerprints of the default settings and the tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Baseline {
    pub settings: Vec<u8>,
    /// Changes whenever a column is created, altered or dropped in the database.
    pub tables: Vec<u8>,
}

/// The baseline query. `None` if the server does not report its session user or version.
///
/// Tables are left out up to Postgres 14. Their statistics are in a file there, which a session may
/// have to wait for.
pub fn build_query(reported: &SettingValues, has_library: bool) -> Option<&'static [u8]> {
    if has_library {
        return Some(b"SHOW flightmode.baseline");
    }
    reported.get(&b"session_authorization"[..])?;
    let version = reported.get(&b"server_version"[..])?;
    let digits = version.iter().take_while(|byte| byte.is_ascii_digit());
    let major = digits.fold(0, |major, digit| major * 10 + u32::from(digit - b'0'));
    Some(if major >= 15 { WITH_TABLES } else { SETTINGS })
}

const SETTINGS: &[u8] = b"SELECT pg_catalog.concat('baseline ', pg_catalog.hashtext(pg_catalog.string_agg(\
    pg_catalog.concat(setdatabase, ' ', setrole, ' ', setconfig), ' ' ORDER BY setdatabase, setrole)), ' 0 ', \
    pg_catalog.current_setting('client_min_messages')) FROM pg_catalog.pg_db_role_setting";

/// 1249 is `pg_attribute`.
const WITH_TABLES: &[u8] = b"SELECT pg_catalog.concat('baseline ', pg_catalog.hashtext(pg_catalog.string_agg(\
    pg_catalog.concat(setdatabase, ' ', setrole, ' ', setconfig), ' ' ORDER BY setdatabase, setrole)), ' ', \
    pg_catalog.pg_stat_get_tuples_inserted(1249), '+', pg_catalog.pg_stat_get_tuples_updated(1249), '+', \
    pg_catalog.pg_stat_get_tuples_deleted(1249), ' ', \
    pg_catalog.current_setting('client_min_messages')) FROM pg_catalog.pg_db_role_setting";

/// Whether the row of the baseline query says that the session sends no warnings.
pub fn lacks_warnings(row: &[u8]) -> bool {
    row.ends_with(b" error")
}

/// Parses the row of the baseline query. `None` if it has another form.
pub fn parse_row(row: &[u8]) -> Option<Baseline> {
    parse_text(parse_data_row(row)?.pop()??)
}

pub fn parse_text(text: &[u8]) -> Option<Baseline> {
    let text = text.strip_prefix(b"baseline ")?;
    let mut words = text.split(|byte| *byte == b' ').map(<[u8]>::to_vec);
    Some(Baseline {
        settings: words.next()?,
        tables: words.next()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_two_values_of_which_one_may_be_empty() {
        let baseline = parse_row(b"\0\x01\0\0\0\x14baseline  1+2 notice").expect("it is one");
        assert_eq!((&*baseline.settings, &*baseline.tables), (&b""[..], &b"1+2"[..]));
        assert_eq!(parse_row(b"\0\x01\0\0\0\x01x"), None);
        assert_eq!(parse_row(b"\0\x02\0\0\0\x09x"), None);
    }
}
