//! What a session stands on, and what may change beneath it: the settings that it began with
//! (`ALTER ROLE … SET`), and tables.
//!
//! Intuition: without a proxy a client that comes after such a change has a session from after it.  So
//! each server is asked when it logs in, and once more before it first serves a client that is new.
//! What this proxy has seen itself needs no question (`pooler::touches`).

use flightmode_pooler::guc::Values;

/// Clients that come in such a short time have one question together.
pub const ASKED_FOR_S: f64 = 0.002;

/// What was so when the server was asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ground {
    pub settings: Vec<u8>,
    /// Changes with each column that is made, altered or dropped in its database.
    pub tables: Vec<u8>,
}

/// The question; `None` for a server of which nobody knows whose session it is.
///
/// Up to Postgres 14 what was done to a table is in a file, for which a session may have to wait.
pub fn question(reported: &Values) -> Option<&'static [u8]> {
    reported.get(&b"session_authorization"[..])?;
    let version = reported.get(&b"server_version"[..])?;
    let digits = version.iter().take_while(|byte| byte.is_ascii_digit());
    let major = digits.fold(0, |major, digit| major * 10 + u32::from(digit - b'0'));
    Some(if major >= 15 { WITH_TABLES } else { SETTINGS })
}

const SETTINGS: &[u8] = b"SELECT pg_catalog.hashtext(pg_catalog.string_agg(\
    pg_catalog.concat(setdatabase, ' ', setrole, ' ', setconfig), ' ' \
    ORDER BY setdatabase, setrole)), '' FROM pg_catalog.pg_db_role_setting";

/// 1249 is `pg_attribute`.
const WITH_TABLES: &[u8] = b"SELECT pg_catalog.hashtext(pg_catalog.string_agg(\
    pg_catalog.concat(setdatabase, ' ', setrole, ' ', setconfig), ' ' \
    ORDER BY setdatabase, setrole)), pg_catalog.concat(\
    pg_catalog.pg_stat_get_tuples_inserted(1249), ' ', \
    pg_catalog.pg_stat_get_tuples_updated(1249), ' ', \
    pg_catalog.pg_stat_get_tuples_deleted(1249)) FROM pg_catalog.pg_db_role_setting";

/// The one row of the answer; `None`: it is of something else.
pub fn read(row: &[u8]) -> Option<Ground> {
    let (columns, mut rest) = row.split_first_chunk()?;
    if u16::from_be_bytes(*columns) != 2 {
        return None;
    }
    let mut value = || {
        let (length, behind) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).unwrap_or(0);
        let (value, behind) = behind.split_at_checked(length)?;
        rest = behind;
        Some(value.to_vec())
    };
    Some(Ground {
        settings: value()?,
        tables: value()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_two_values_of_which_one_may_be_null() {
        let row = b"\0\x02\xff\xff\xff\xff\0\0\0\x031 2";
        let ground = read(row).expect("it is one");
        assert_eq!(
            (&*ground.settings, &*ground.tables),
            (&b""[..], &b"1 2"[..])
        );
        assert_eq!(read(b"\0\x01\0\0\0\x01x"), None);
        assert_eq!(read(b"\0\x02\0\0\0\x09x"), None);
    }
}
