//! Statements of clients under names that every server can have.
//!
//! Intuition: two clients call different statements `s1`, and one client's `s1` must be there
//! whichever server it gets.  So a statement's name at a server follows from its content, and
//! each client's own names are kept here.
//!
//! Rules
//! - content is text, parameter types, and the settings that it was parsed under: with another
//!   search path the same text means another table, with another time zone another instant;
//! - once a plan has gone stale ("cached plan must not change result type"), who parses a text again
//!   gets a new plan at every server, and who goes by an earlier description keeps the old one;
//! - a name counts from its `ParseComplete`; a Parse that fails leaves nothing behind;
//! - a server forgets the statement that it has not used for longest; a client never notices;
//! - no name of ours is given twice to one server while an old one may still be there.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use crate::id_map::ByNumber;
use crate::sequences::names_value;

/// What makes two statements the same.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Content {
    pub sql: Vec<u8>,
    /// As in `Parse`: four bytes each.
    pub types: Vec<u8>,
    pub under: Under,
    /// How often plans had gone stale in its pool when it was parsed.
    pub stale_before: u64,
}

impl Content {
    /// With what it takes to find it again.
    pub fn bytes(&self) -> usize {
        const AROUND: usize = 256;
        AROUND + self.sql.len() + self.types.len()
    }
}

/// The settings of the moment at which a text was parsed.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Under {
    /// As `Settings::meaning` has them.
    Known(Vec<u8>),
    /// Nobody knows, so it is the same as no other.
    Unknown(u64),
}

impl Under {
    pub fn known(&self) -> Option<&[u8]> {
        match self {
            Self::Known(meaning) => Some(meaning),
            Self::Unknown(_) => None,
        }
    }
}

/// A content's number in this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StatementId(u64);

#[derive(Debug)]
struct Kept {
    content: Arc<Content>,
    asks_value: bool,
    /// So many names lead to it.
    users: usize,
}

/// All contents that some client has a name for.
#[derive(Debug, Default)]
pub struct Catalog {
    ids: HashMap<Arc<Content>, StatementId>,
    contents: ByNumber<StatementId, Kept>,
    next: u64,
    unknown: u64,
    bytes: usize,
}

impl Catalog {
    /// What `Session::meaning` says, so that two unknown ones are never the same.
    pub fn under(&mut self, meaning: Option<Vec<u8>>) -> Under {
        meaning.map_or_else(
            || {
                self.unknown += 1;
                Under::Unknown(self.unknown)
            },
            Under::Known,
        )
    }

    /// The number of a content; every call needs its `release`.
    pub fn keep(&mut self, content: Content) -> StatementId {
        let content = Arc::new(content);
        let id = *self.ids.entry(Arc::clone(&content)).or_insert_with(|| {
            self.next += 1;
            self.bytes += content.bytes();
            StatementId(self.next)
        });
        let kept = self.contents.entry(id).or_insert_with(|| Kept {
            asks_value: names_value(&content.sql),
            content,
            users: 0,
        });
        kept.users += 1;
        id
    }

    /// One client fewer has a name for it.
    pub fn release(&mut self, id: StatementId) {
        if let Some(kept) = self.contents.get_mut(&id) {
            kept.users -= 1;
            if kept.users == 0 {
                self.ids.remove(&kept.content);
                self.bytes -= kept.content.bytes();
                self.contents.remove(&id);
            }
        }
    }

    /// What to send in a Parse.
    pub fn content(&self, id: StatementId) -> Option<&Arc<Content>> {
        self.contents.get(&id).map(|kept| &kept.content)
    }

    /// Whether it asks what a sequence has given to the session (see `sequences`).
    pub fn asks_value(&self, id: StatementId) -> bool {
        self.contents.get(&id).is_some_and(|kept| kept.asks_value)
    }

    /// What all of them take.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Contents that are kept.
    pub fn len(&self) -> usize {
        self.contents.len()
    }

    pub fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }
}

/// One client's names.
#[derive(Debug, Default)]
pub struct Names {
    named: BTreeMap<Vec<u8>, StatementId>,
    bytes: usize,
}

/// What a name takes here and in its client's session, which has it too.
fn taken_by(name: &[u8]) -> usize {
    const AROUND: usize = 128;
    2 * (name.len() + AROUND)
}

impl Names {
    /// Where `name` leads.  The unnamed statement is the empty name.
    pub fn get(&self, name: &[u8]) -> Option<StatementId> {
        self.named.get(name).copied()
    }

    /// What they take, and not what they lead to.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// All of them.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], StatementId)> {
        self.named.iter().map(|(name, id)| (name.as_slice(), *id))
    }

    /// Whether a Parse under this name is an error (42P05): only the unnamed one may be replaced.
    pub fn is_taken(&self, name: &[u8]) -> bool {
        !name.is_empty() && self.named.contains_key(name)
    }

    /// `ParseComplete` came for it.
    pub fn on_parsed(&mut self, name: &[u8], id: StatementId, catalog: &mut Catalog) {
        match self.named.insert(name.to_vec(), id) {
            Some(before) => catalog.release(before),
            None => self.bytes += taken_by(name),
        }
    }

    /// Close, or DEALLOCATE; to close what is not there is no error in the protocol.
    pub fn close(&mut self, name: &[u8], catalog: &mut Catalog) -> bool {
        let found = self.named.remove(name);
        if let Some(id) = found {
            self.bytes -= taken_by(name);
            catalog.release(id);
        }
        found.is_some()
    }

    /// DEALLOCATE ALL, DISCARD ALL, or the client has gone.
    pub fn close_all(&mut self, catalog: &mut Catalog) {
        self.bytes = 0;
        for (_, id) in std::mem::take(&mut self.named) {
            catalog.release(id);
        }
    }
}

/// What has to be sent before a Bind can be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The statement's name at this server.
    pub name: Rc<str>,
    /// Parse it first, under that name.
    pub parse: bool,
    /// Close this one before, to make room.
    pub close: Option<Rc<str>>,
}

/// What one server has.
#[derive(Debug)]
pub struct Prepared {
    /// The name of each, and when it was last used.
    known: ByNumber<StatementId, (Rc<str>, u64)>,
    by_use: BTreeMap<u64, StatementId>,
    uses: u64,
    rounds: u64,
    most: usize,
    /// Closed for us, and not for the server: an error before it has skipped that.
    left_open: usize,
}

impl Prepared {
    /// A fresh server, which is to have at most `most` statements of ours.
    pub fn new(most: usize) -> Self {
        Self {
            known: ByNumber::default(),
            by_use: BTreeMap::new(),
            uses: 0,
            rounds: 0,
            most: most.max(1),
            left_open: 0,
        }
    }

    /// Whether it is here already.
    pub fn has(&self, id: StatementId) -> bool {
        self.known.contains_key(&id)
    }

    /// Somebody wants to use the statement here.
    pub fn prepare(&mut self, id: StatementId) -> Preparation {
        self.uses += 1;
        if let Some((name, used)) = self.known.get_mut(&id) {
            if *used + 1 < self.uses {
                self.by_use.remove(used);
                *used = self.uses;
                self.by_use.insert(self.uses, id);
            } else {
                // It was used last, and its place is the last already.
                self.uses = *used;
            }
            return Preparation {
                name: Rc::clone(name),
                parse: false,
                close: None,
            };
        }
        let close = if self.known.len() >= self.most {
            self.evict()
        } else {
            None
        };
        self.rounds += 1;
        // The round keeps a name that is parsed again apart from one that may still be there.
        let name: Rc<str> = format!("fm_{:x}_{:x}", id.0, self.rounds).into();
        self.known.insert(id, (Rc::clone(&name), self.uses));
        self.by_use.insert(self.uses, id);
        Preparation {
            name,
            parse: true,
            close,
        }
    }

    /// Its Parse failed or was skipped after an error: it is not here.
    pub fn on_failed(&mut self, id: StatementId) {
        self.forget(id);
    }

    /// A Close of ours was skipped.  Whether there are as many such by now as there may be others:
    /// then the server is to go.
    pub fn on_left_open(&mut self) -> bool {
        self.left_open += 1;
        self.left_open >= self.most
    }

    /// DEALLOCATE ALL or DISCARD ALL ran at this server.
    pub fn clear(&mut self) {
        self.known.clear();
        self.by_use.clear();
    }

    fn evict(&mut self) -> Option<Rc<str>> {
        let (_, oldest) = self.by_use.pop_first()?;
        Some(self.known.remove(&oldest)?.0)
    }

    /// Its name here, if it is here.
    pub fn forget(&mut self, id: StatementId) -> Option<Rc<str>> {
        let (name, used) = self.known.remove(&id)?;
        self.by_use.remove(&used);
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(sql: &str, settings: &str) -> Content {
        Content {
            sql: sql.as_bytes().to_vec(),
            types: Vec::new(),
            under: Under::Known(settings.as_bytes().to_vec()),
            stale_before: 0,
        }
    }

    #[test]
    fn pitfall_09_one_name_of_two_clients_is_two_statements_and_one_content_is_one() {
        let mut catalog = Catalog::default();
        let (mut ada, mut bob) = (Names::default(), Names::default());
        let (one, two) = (
            catalog.keep(content("1", "")),
            catalog.keep(content("2", "")),
        );
        ada.on_parsed(b"s", one, &mut catalog);
        bob.on_parsed(b"s", two, &mut catalog);
        assert_ne!(ada.get(b"s"), bob.get(b"s"));
        assert_eq!(catalog.keep(content("1", "")), one);
    }

    #[test]
    fn pitfall_11_the_same_text_under_other_settings_or_types_is_another() {
        let mut catalog = Catalog::default();
        let same = content("select * from t", "a");
        let others = [
            Content {
                under: Under::Known(b"b".to_vec()),
                ..same.clone()
            },
            Content {
                types: vec![0, 0, 0, 23],
                ..same.clone()
            },
            Content {
                under: catalog.under(None),
                ..same.clone()
            },
            Content {
                under: catalog.under(None),
                ..same.clone()
            },
        ];
        let first = catalog.keep(same);
        for other in others {
            assert_ne!(catalog.keep(other), first);
        }
        assert_eq!(
            catalog.len(),
            5,
            "and two of which nothing is known are two"
        );
    }

    #[test]
    fn pitfall_10_close_and_deallocate_all_leave_nothing_behind() {
        let mut catalog = Catalog::default();
        let mut names = Names::default();
        for name in [&b"a"[..], b"b", b""] {
            let id = catalog.keep(content("x", ""));
            names.on_parsed(name, id, &mut catalog);
        }
        assert!(names.close(b"a", &mut catalog));
        assert!(!names.close(b"a", &mut catalog));
        assert_eq!(catalog.len(), 1, "two names still lead to it");
        names.close_all(&mut catalog);
        assert!(catalog.is_empty());
    }

    #[test]
    fn pitfall_14_the_unnamed_statement_is_replaced_and_others_are_not() {
        let mut catalog = Catalog::default();
        let mut names = Names::default();
        for sql in ["1", "2"] {
            assert!(!names.is_taken(b""));
            let id = catalog.keep(content(sql, ""));
            names.on_parsed(b"", id, &mut catalog);
        }
        assert_eq!(catalog.len(), 1);
        let id = names.get(b"").unwrap();
        assert_eq!(catalog.content(id).unwrap().sql, b"2");
        names.on_parsed(b"s", catalog.keep(content("3", "")), &mut catalog);
        assert!(names.is_taken(b"s"));
    }

    #[test]
    fn a_server_parses_a_statement_once_and_forgets_the_one_unused_for_longest() {
        let mut catalog = Catalog::default();
        let ids: Vec<_> = ["1", "2", "3"]
            .map(|sql| catalog.keep(content(sql, "")))
            .into();
        let mut server = Prepared::new(2);
        let first = server.prepare(ids[0]);
        let second = server.prepare(ids[1]);
        assert!(first.parse && second.parse);
        assert!(!server.prepare(ids[0]).parse);
        assert_eq!(server.prepare(ids[2]).close, Some(second.name));
        assert!(!server.prepare(ids[0]).parse, "it was used last");
    }

    #[test]
    fn pitfall_13_a_parse_that_failed_is_sent_again_next_time() {
        let mut catalog = Catalog::default();
        let id = catalog.keep(content("selct", ""));
        let mut server = Prepared::new(2);
        let failed = server.prepare(id);
        server.on_failed(id);
        let again = server.prepare(id);
        assert!(again.parse);
        assert_ne!(again.name, failed.name);
    }

    #[test]
    fn pitfall_12_a_stale_plan_is_parsed_anew_under_another_name() {
        let mut catalog = Catalog::default();
        let before = content("select * from t", "");
        let after = Content {
            stale_before: 1,
            ..before.clone()
        };
        let (before, after) = (catalog.keep(before), catalog.keep(after));
        let mut server = Prepared::new(2);
        let old = server.prepare(before);
        let new = server.prepare(after);
        assert!(new.parse && new.name != old.name);
        assert!(server.has(before), "for who goes by its description");
    }
}
