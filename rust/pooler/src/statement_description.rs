//! Tells apart statements that have the same SQL, but were parsed before and after a migration.
//!
//! A server infers the parameter types that a Parse leaves open, and keeps them for as long as the
//! statement lives. If a column's type changes, the old statement fails or misreads its values, and
//! no error says that it is stale. So such a Parse always goes to a server, followed by a Describe
//! of the proxy's own. Clients share the statement only if they got the same description.

use std::hash::{DefaultHasher, Hasher};

/// What a server has said about a statement's parameters and columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Description {
    /// The proxy has not asked.
    Unasked,
    /// The answer is outstanding. The unique number keeps the statement from being shared.
    Awaited(u64),
    /// The answer's hash.
    Known(u64),
}

/// Collects the answer to a Describe.
#[derive(Debug, Default)]
pub struct DescribeCollector(DefaultHasher);

impl DescribeCollector {
    /// Adds a message. Returns the description once it is complete.
    pub fn on_message(&mut self, tag: u8, body: &[u8]) -> Option<Description> {
        self.0.write_u8(tag);
        self.0.write(body);
        (tag != b't').then(|| Description::Known(self.0.finish()))
    }
}

/// Whether the server may have to infer the type of a parameter. `types` is as in `Parse`.
///
/// A `$1` in a string or a comment counts too. That only costs a Describe.
pub fn infers_types(sql: &[u8], types: &[u8]) -> bool {
    let number = |at: usize| {
        let digits = sql[at + 1..].iter().take_while(|byte| byte.is_ascii_digit());
        digits.fold(0_usize, |number, digit| {
            let digit = usize::from(digit - b'0');
            number.saturating_mul(10).saturating_add(digit)
        })
    };
    // 705 is the type `unknown`, which the server treats like 0.
    let is_open = |oid: &[u8; 4]| matches!(u32::from_be_bytes(*oid), 0 | 705);
    let (oids, _) = types.as_chunks();
    oids.iter().any(is_open) || memchr::memchr_iter(b'$', sql).any(|at| number(at) > oids.len())
}

/// Whether the SQL may have a constant such as `'now'`. The server turns that into the time of the
/// Parse, so another client must not get the same statement.
pub fn names_current_time(sql: &[u8]) -> bool {
    const WORDS: [&[u8]; 4] = [b"now'", b"today", b"tomorrow", b"yesterday"];
    let begins = |text: &[u8], word: &[u8]| {
        text.get(..word.len())
            .is_some_and(|head| head.eq_ignore_ascii_case(word))
    };
    memchr::memchr_iter(b'\'', sql).any(|at| WORDS.iter().any(|word| begins(&sql[at + 1..], word)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_type_is_inferred_unless_the_parse_gives_it() {
        let (int, open) = ([0, 0, 0, 23], [0; 4]);
        assert!(!infers_types(b"SELECT $$a$$, '$'", &[]));
        assert!(!infers_types(b"SELECT $1", &int));
        assert!(infers_types(b"SELECT $1", &[]));
        assert!(infers_types(b"SELECT $1", &open));
        assert!(infers_types(b"SELECT $1", &705_u32.to_be_bytes()));
        assert!(infers_types(b"SELECT $1, $10", &int));
        assert!(infers_types(b"SELECT $99999999999999999999999", &int));
    }

    #[test]
    fn a_constant_for_the_current_time_is_found_in_any_case() {
        assert!(names_current_time(b"SELECT 'NOW'::timestamp") && names_current_time(b"SELECT date 'today'"));
        assert!(!names_current_time(b"SELECT now(), 'nowhere', '"));
    }

    #[test]
    fn a_description_depends_on_the_parameters_and_on_the_columns() {
        let of = |parameters: &[u8], columns: &[u8]| {
            let mut describing = DescribeCollector::default();
            assert_eq!(describing.on_message(b't', parameters), None);
            describing.on_message(b'T', columns).unwrap()
        };
        assert_eq!(of(b"text", b"int"), of(b"text", b"int"));
        assert_ne!(of(b"text", b"int"), of(b"uuid", b"int"));
        assert_ne!(of(b"text", b"int"), of(b"text", b"bigint"));
    }
}
