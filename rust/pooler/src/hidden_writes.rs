//! Finds the reads that may write through a view, a policy, an operator, a cast or a domain.
//!
//! Such a read commits a write. So its commit must be heard too (see `replay::warning_cursor`).
//! A false alarm costs only that cursor, so names are compared by a hash.

use std::collections::{HashMap, HashSet};

use crate::lexer::tokenize;
use crate::name_hash::{hash_names, NameHash};
use crate::statement::is_harmless_builtin;

/// The words by which a function's body may write.
const WRITES: [&str; 21] = [
    "alter", "analyze", "call", "cluster", "comment", "copy", "create", "delete", "do", "drop", "execute", "grant",
    "import", "insert", "merge", "refresh", "reindex", "revoke", "share", "truncate", "update",
];
/// The built-in function that writes, and that the catalog does not list as one with effects.
const NEXTVAL: &[u8] = b"nextval";
/// The name of what every statement may use.
const EVERYTHING: &[u8] = b"*";

/// The names that make a read write.
#[derive(Debug, Default)]
pub struct HiddenWrites(HashSet<NameHash>);

impl HiddenWrites {
    /// Reads the rows of `routines::QUESTION`, and follows each use to its end.
    pub fn new(rows: &[[&[u8]; 3]]) -> Self {
        let mut users: HashMap<NameHash, Vec<NameHash>> = HashMap::new();
        let (mut found, mut reachable) = (vec![NameHash::new(NEXTVAL)], HashSet::new());
        for [kind, name, text] in rows {
            let hash = NameHash::new(name);
            if (*kind != b"x" && is_harmless_builtin(name)) || matches!(*kind, b"r" | b"f") {
                reachable.insert(hash);
            }
            match *kind {
                b"r" | b"s" => users.entry(NameHash::new(text)).or_default().push(hash),
                b"o" | b"x" | b"w" => found.push(hash),
                b"b" => match tokenize(text, true) {
                    Ok(words) if !words.iter().any(|word| word.is_any_keyword(&WRITES)) => {
                        hash_names(&words).for_each(|used| users.entry(used).or_default().push(hash));
                    }
                    _ => found.push(hash),
                },
                _ => (),
            }
        }
        let mut writers = HashSet::new();
        while let Some(name) = found.pop() {
            if writers.insert(name) {
                found.extend(users.remove(&name).unwrap_or_default());
            }
        }
        // Any other function needs a call, and a statement with that is no read.
        Self(&writers & &reachable)
    }

    /// Whether a read with these names may write. A statement that is no read has no names.
    pub fn is_in(&self, names: &[NameHash]) -> bool {
        !self.0.is_empty()
            && !names.is_empty()
            && (self.0.contains(&NameHash::new(EVERYTHING)) || names.iter().any(|name| self.0.contains(name)))
    }
}
