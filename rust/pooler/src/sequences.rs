//! Detects SQL that reads the session's last sequence value: `lastval()` and `currval()`.

/// Whether the SQL contains one of the two names. A false match only costs one more query.
pub fn mentions_lastval_or_currval(text: &[u8]) -> bool {
    memchr::memchr2_iter(b'v', b'V', text).any(|at| {
        let name = at.checked_sub(4).and_then(|from| text.get(from..at + 3));
        name.is_some_and(|name| name.eq_ignore_ascii_case(b"lastval") || name.eq_ignore_ascii_case(b"currval"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_two_names_are_found_however_they_are_written() {
        for text in ["lastval()", "SELECT LASTVAL()", "select pg_catalog.\"currval\"($1)"] {
            assert!(mentions_lastval_or_currval(text.as_bytes()), "{text}");
        }
        for text in ["", "val", "select nextval('s')", "select last, val", "lastv"] {
            assert!(!mentions_lastval_or_currval(text.as_bytes()), "{text}");
        }
    }
}
