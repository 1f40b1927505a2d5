//! Caches the classification of SQL.
//!
//! An application has a few hundred statements, and repeats them for ever. The classification
//! depends only on the SQL, so all clients of a shard share it. A session keeps the classification
//! instead of the SQL.
//!
//! Rules
//! - The cache has two generations of a fixed size. SQL that was unused for a generation is
//!   classified again. Long SQL is never cached.
//! - A simple query contains its values, so its key is its *shape*: the SQL with each integer
//!   replaced by 0. That is done only where the number can't matter: not in a string, a name, or
//!   the value of a SET.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use foldhash::fast::RandomState;

use crate::aborted_transaction::{ExitCommand, find_exit_command};
use crate::keep_warnings::rewrite_to_keep_warnings;
use crate::lexer::{LexError, is_word_byte};
use crate::statement::{Statement, StatementKind, classify_sql};
use crate::transaction::Effect;

/// The number of entries in one generation.
const GENERATION: usize = 512;
/// The longest SQL that is cached, in bytes.
const LONGEST: usize = 2 << 10;

/// Classified SQL. For a Parse it has only the first statement, because the server accepts no more.
#[derive(Debug, PartialEq, Eq)]
pub struct ClassifiedSql {
    pub statements: Vec<Statement>,
    /// How it ends a failed transaction, if it is a prepared COMMIT or ROLLBACK.
    pub exit: Option<ExitCommand>,
    /// It turns the server's warnings off (see `keep_warnings`).
    pub mutes: bool,
    /// The functions that it calls and that may be a user's.
    pub calls: Vec<Rc<[u8]>>,
    /// It is one statement that only reads or changes rows, so it can't commit by itself.
    pub is_data: bool,
}

impl ClassifiedSql {
    /// Wraps one statement that has no SQL, or that was classified again with more information.
    pub fn from_statement(said: StatementKind, effect: Effect) -> Self {
        Self {
            statements: vec![Statement {
                said,
                effect,
                chains: false,
            }],
            exit: None,
            mutes: false,
            calls: Vec::new(),
            is_data: false,
        }
    }

    /// The most that any of its statements can do.
    pub fn effect(&self) -> Effect {
        let effects = self.statements.iter().map(|one| one.effect);
        effects.max().unwrap_or(Effect::ReadOnly)
    }
}

/// The two generations of the cache. The hash is fast and randomly seeded, because each query needs
/// a lookup. Deliberate collisions could fill only one generation.
#[derive(Default)]
struct SqlCache {
    young: HashMap<Box<[u8]>, Rc<ClassifiedSql>, RandomState>,
    old: HashMap<Box<[u8]>, Rc<ClassifiedSql>, RandomState>,
}

thread_local! {
    /// One cache for each shard's thread. The result does not depend on which client sent the SQL.
    static PREPARED: RefCell<SqlCache> = RefCell::default();
    static QUERIED: RefCell<QueryShapeCache> = RefCell::default();
}

/// Classifies the SQL of a Parse. `standard_strings` is as for `statement::classify_statements`.
pub fn classify_parse(sql: &[u8], standard_strings: bool) -> Result<Rc<ClassifiedSql>, LexError> {
    if !standard_strings || sql.len() > LONGEST {
        return classify_parse_uncached(sql, standard_strings).map(Rc::new);
    }
    PREPARED.with_borrow_mut(|known| {
        if let Some(found) = known.find(sql) {
            return Ok(found);
        }
        let text = Rc::new(classify_parse_uncached(sql, true)?);
        known.insert_copy(sql, &text);
        Ok(text)
    })
}

/// Classifies the SQL of a simple query.
pub fn classify_query(sql: &[u8], standard_strings: bool) -> Result<Rc<ClassifiedSql>, LexError> {
    QUERIED.with_borrow_mut(|shapes| shapes.find(sql, standard_strings))
}

fn classify_parse_uncached(sql: &[u8], standard_strings: bool) -> Result<ClassifiedSql, LexError> {
    let read = classify_sql(sql, standard_strings)?;
    let mut statements = read.statements;
    let exit = find_exit_command(&statements);
    statements.truncate(1);
    Ok(ClassifiedSql {
        statements,
        exit,
        calls: read.calls,
        is_data: read.is_data,
        mutes: rewrite_to_keep_warnings(sql, standard_strings).is_some(),
    })
}

fn classify_query_uncached(sql: &[u8], standard_strings: bool) -> Result<ClassifiedSql, LexError> {
    let read = classify_sql(sql, standard_strings)?;
    Ok(ClassifiedSql {
        statements: read.statements,
        calls: read.calls,
        is_data: read.is_data,
        exit: None,
        mutes: rewrite_to_keep_warnings(sql, standard_strings).is_some(),
    })
}

impl SqlCache {
    fn find(&mut self, key: &[u8]) -> Option<Rc<ClassifiedSql>> {
        if let Some(found) = self.young.get(key) {
            return Some(Rc::clone(found));
        }
        let (key, text) = self.old.remove_entry(key)?;
        self.insert(key, Rc::clone(&text));
        Some(text)
    }

    fn insert_copy(&mut self, key: &[u8], text: &Rc<ClassifiedSql>) {
        self.insert(key.into(), Rc::clone(text));
    }

    fn insert(&mut self, key: Box<[u8]>, text: Rc<ClassifiedSql>) {
        if self.young.len() >= GENERATION {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, text);
    }
}

#[derive(Default)]
struct QueryShapeCache {
    /// A reused buffer for the current query's shape.
    shape: Vec<u8>,
    known: SqlCache,
}

impl QueryShapeCache {
    fn find(&mut self, sql: &[u8], standard_strings: bool) -> Result<Rc<ClassifiedSql>, LexError> {
        if sql.len() > LONGEST || !write_query_shape(sql, &mut self.shape) {
            return classify_query_uncached(sql, standard_strings).map(Rc::new);
        }
        if let Some(found) = self.known.find(&self.shape) {
            return Ok(found);
        }
        let text = Rc::new(classify_query_uncached(sql, standard_strings)?);
        let has_value = |statement: &Statement| {
            matches!(
                statement.said,
                StatementKind::Set { .. } | StatementKind::SetLocal { .. } | StatementKind::Sets(_)
            )
        };
        if !text.statements.iter().any(has_value) {
            self.known.insert_copy(&self.shape, &text);
        }
        Ok(text)
    }
}

/// Writes the query's shape. Returns false if the query has a quote or a dollar sign: digits could
/// then be part of a string or name.
///
/// Any other query has only words, signs, numbers and comments. Digits that touch neither a word
/// nor a point are an integer, or are in a comment.
fn write_query_shape(sql: &[u8], shape: &mut Vec<u8>) -> bool {
    shape.clear();
    if memchr::memchr3(b'\'', b'"', b'$', sql).is_some() {
        return false;
    }
    let touches = |byte: &u8| is_word_byte(*byte) || *byte == b'.';
    let (mut from, mut at) = (0, 0);
    while let Some(first) = find_first_digit(sql, at) {
        let digits = sql[first..].iter().take_while(|byte| byte.is_ascii_digit());
        at = first + digits.count();
        let before = first.checked_sub(1).and_then(|before| sql.get(before));
        if !before.is_some_and(touches) && !sql.get(at).is_some_and(touches) {
            shape.extend_from_slice(&sql[from..first]);
            shape.push(b'0');
            from = at;
        }
    }
    shape.extend_from_slice(&sql[from..]);
    true
}

/// Finds the first digit from `at` on. Most bytes are not digits, so it tests chunks that the
/// processor can compare at once.
fn find_first_digit(sql: &[u8], mut at: usize) -> Option<usize> {
    const STRETCH: usize = 16;
    let has_digit = |bytes: &[u8; STRETCH]| {
        let digits = bytes.map(|byte| byte.is_ascii_digit());
        digits.into_iter().fold(false, |has, is| has | is)
    };
    while sql[at..].first_chunk().is_some_and(|bytes| !has_digit(bytes)) {
        at += STRETCH;
    }
    let ahead = sql[at..].iter().position(u8::is_ascii_digit)?;
    Some(at + ahead)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statement::classify_statements;
    use proptest::prelude::*;

    #[test]
    fn a_text_is_read_once_and_means_what_it_means_when_it_is_read_alone() {
        let sql = b"select set_config('a.b', 'c', false)";
        let first = classify_parse(sql, true).unwrap();
        assert_eq!(first.statements, classify_statements(sql, true).unwrap());
        assert!(Rc::ptr_eq(&first, &classify_parse(sql, true).unwrap()));
        assert_eq!(classify_parse(b"COMMIT", true).unwrap().exit, Some(ExitCommand::Commit));
        assert_eq!(classify_parse(b"'a", true), Err(LexError));
    }

    #[test]
    fn pitfall_03_where_a_backslash_escapes_the_same_text_means_something_else() {
        let sql = br"set a.b to '\'; select 1 --'";
        assert_ne!(classify_parse(sql, true), classify_parse(sql, false));
    }

    #[test]
    fn no_more_than_two_generations_are_kept_and_what_is_in_use_stays() {
        let mut texts = SqlCache::default();
        let text = Rc::new(classify_parse_uncached(b"select 0", true).unwrap());
        texts.insert_copy(b"used", &text);
        for number in 1..=4 * GENERATION {
            texts.insert_copy(format!("select {number}").as_bytes(), &text);
            assert!(texts.find(b"used").is_some());
            assert!(texts.young.len() <= GENERATION && texts.old.len() <= GENERATION);
        }
        assert!(texts.find(b"select 1").is_none());
        let long = vec![b' '; LONGEST + 1];
        classify_parse(&long, true).unwrap();
        assert!(PREPARED.with_borrow(|known| known.young.is_empty()));
    }

    fn shape(sql: &str) -> Option<String> {
        let mut shape = Vec::new();
        let has_one = write_query_shape(sql.as_bytes(), &mut shape);
        has_one.then(|| String::from_utf8(shape).unwrap())
    }

    #[test]
    fn a_query_is_known_by_its_words_and_not_by_its_numbers() {
        let one = shape("SELECT a FROM t1 WHERE id = 42 AND x IN (7,8)");
        let expected = "SELECT a FROM t1 WHERE id = 0 AND x IN (0,0)";
        assert_eq!(one.as_deref(), Some(expected));
        let mut shapes = QueryShapeCache::default();
        let first = shapes.find(b"select 1, md5(x)", true).unwrap();
        let again = shapes.find(b"select 22, md5(x)", true).unwrap();
        assert!(Rc::ptr_eq(&first, &again));
        let other = shapes.find(b"select 22, md6(x)", true).unwrap();
        assert_ne!(first, other, "md5 changes nothing, md6 may");
    }

    #[test]
    fn a_number_that_matters_is_part_of_what_a_text_says() {
        for sql in ["select 1.5", "select 1e5", "select t1.a2", "savepoint s1"] {
            assert_eq!(shape(sql).as_deref(), Some(sql));
        }
        for sql in ["select '1'", "select \"t 1\"", "select $1", "select $a$ 1 $a$"] {
            assert_eq!(shape(sql), None);
        }
        let mut shapes = QueryShapeCache::default();
        for value in [10, 20] {
            let sql = format!("select 1; set statement_timeout = {value}");
            let text = shapes.find(sql.as_bytes(), true).unwrap();
            assert_eq!(text.statements, classify_statements(sql.as_bytes(), true).unwrap());
        }
    }

    proptest! {
        #[test]
        fn what_is_known_of_a_query_is_what_it_says(
            texts in proptest::collection::vec(
                proptest::collection::vec(
                    proptest::sample::select(&[
                        "select", "set", "a", "b1", "begin", "commit", "set_config", "nextval",
                        "md5", "1", "2", "31", "1.5", ".5", "3e", "-", "--", "/*", "*/", "\n",
                        "+", "(", ")", ",", ";", "=", "to", "'", "\"", "$", "$1", "_", ".", "e",
                        "local", "savepoint", "temp", "into", "deallocate", "reset", " ", "\\",
                    ][..]),
                    0..8,
                ),
                1..40,
            ),
            separator in proptest::sample::select(&["", " "][..]),
            standard: bool,
        ) {
            let mut shapes = QueryShapeCache::default();
            for words in &texts {
                let sql = words.join(separator);
                let found = shapes.find(sql.as_bytes(), standard);
                let found = found.map(|text| text.statements.clone());
                prop_assert_eq!(found, classify_statements(sql.as_bytes(), standard), "{}", sql);
            }
        }
    }
}
