//! Maps clients' prepared statements to names that are valid on every server.
//!
//! Two clients may call different statements `s1`, and each client's `s1` must work on any server.
//! So a statement's name on a server derives from its content, and the proxy keeps each client's
//! names.
//!
//! Rules
//! - The content is the SQL, the parameter types, and the settings at the time of the Parse.
//!   Another search path can mean another table, and another time zone another instant.
//! - After a plan has gone stale ("cached plan must not change result type"), a client that parses
//!   the SQL again gets a new plan on every server. A client that relies on an earlier description
//!   keeps the old plan.
//! - If the server infers parameter types, the content includes its description.
//! - A name counts from its `ParseComplete`. A failed Parse leaves nothing behind.
//! - A full server drops its least recently used statement. Clients never notice.
//! - The proxy never reuses a name on a server that may still have it.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use crate::guc::{OF_CONSTANTS, SettingValues};
use crate::id_map::IdMap;
use crate::pending_replies::{RequestKind, SkippedSteps};
use crate::statement_description::{Description, infers_types};

/// The identity of a prepared statement.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StatementKey {
    pub sql: Vec<u8>,
    /// As in `Parse`: four bytes each.
    pub types: Vec<u8>,
    pub under: ParseSettings,
    /// How often plans had gone stale in the pool before this statement was parsed.
    pub stale_before: u64,
    pub description: Description,
}

impl StatementKey {
    /// Estimates the memory use, including the map entries.
    pub fn memory_bytes(&self) -> usize {
        const AROUND: usize = 256;
        AROUND + self.sql.len() + self.types.len()
    }
}

/// The settings at the time of a Parse.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ParseSettings {
    /// The result of `Settings::parser_settings`.
    Known(Vec<u8>),
    /// The settings are unknown. The unique number keeps the statement from being shared.
    Unknown(u64),
}

impl ParseSettings {
    /// Whether these settings give a constant another meaning. False if ours are unknown.
    pub fn parses_constants_unlike(&self, now: &SettingValues) -> bool {
        let Some(meaning) = self.as_known() else {
            return false;
        };
        let then: Vec<_> = meaning.split(|byte| *byte == 0).collect();
        OF_CONSTANTS.iter().any(|name| {
            let name = name.to_ascii_lowercase().into_bytes();
            let pair = then.as_chunks::<2>().0.iter().find(|pair| pair[0] == name);
            pair.map(|pair| pair[1]) != now.get(&name).map(Vec::as_slice)
        })
    }

    pub fn as_known(&self) -> Option<&[u8]> {
        match self {
            Self::Known(meaning) => Some(meaning),
            Self::Unknown(_) => None,
        }
    }
}

/// The id of a `StatementKey` in this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct StatementId(u64);

#[derive(Debug)]
struct RegistryEntry {
    content: Arc<StatementKey>,
    /// How many client names refer to it.
    users: usize,
}

/// All statements that at least one client has a name for.
#[derive(Debug, Default)]
pub struct StatementRegistry {
    ids: HashMap<Arc<StatementKey>, StatementId>,
    contents: IdMap<StatementId, RegistryEntry>,
    next: u64,
    unknown: u64,
    bytes: usize,
}

impl StatementRegistry {
    /// Converts the result of `Session::parser_settings`. Each unknown one gets a new number.
    pub fn intern_settings(&mut self, meaning: Option<Vec<u8>>) -> ParseSettings {
        meaning.map_or_else(
            || {
                self.unknown += 1;
                ParseSettings::Unknown(self.unknown)
            },
            ParseSettings::Known,
        )
    }

    /// The description that the Parse of this SQL begins with.
    pub fn description(&mut self, sql: &[u8], types: &[u8]) -> Description {
        if !infers_types(sql, types) {
            return Description::Unasked;
        }
        self.unknown += 1;
        Description::Awaited(self.unknown)
    }

    /// Like `acquire`, for the statement `id` with the description that it has awaited.
    pub fn acquire_described(&mut self, id: StatementId, description: Description) -> Option<StatementId> {
        let content = StatementKey::clone(self.key_of(id)?);
        Some(self.acquire(StatementKey { description, ..content }))
    }

    /// Adds a reference to a statement, and returns its id. Each call needs a matching `release`.
    pub fn acquire(&mut self, content: StatementKey) -> StatementId {
        let content = Arc::new(content);
        let id = *self.ids.entry(Arc::clone(&content)).or_insert_with(|| {
            self.next += 1;
            self.bytes += content.memory_bytes();
            StatementId(self.next)
        });
        let kept = self
            .contents
            .entry(id)
            .or_insert_with(|| RegistryEntry { content, users: 0 });
        kept.users += 1;
        id
    }

    /// Drops one reference, and the statement with its last one.
    pub fn release(&mut self, id: StatementId) {
        if let Some(kept) = self.contents.get_mut(&id) {
            kept.users -= 1;
            if kept.users == 0 {
                self.ids.remove(&kept.content);
                self.bytes -= kept.content.memory_bytes();
                self.contents.remove(&id);
            }
        }
    }

    /// The statement's content, for a Parse.
    pub fn key_of(&self, id: StatementId) -> Option<&Arc<StatementKey>> {
        self.contents.get(&id).map(|kept| &kept.content)
    }

    /// The estimated memory use of all statements.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// The number of statements.
    pub fn len(&self) -> usize {
        self.contents.len()
    }

    pub fn is_empty(&self) -> bool {
        self.contents.is_empty()
    }
}

/// One client's names of prepared statements.
#[derive(Debug, Default)]
pub struct ClientNames {
    named: BTreeMap<Vec<u8>, StatementId>,
    bytes: usize,
}

/// Estimates a name's memory use, here and in the client's session.
fn name_memory_bytes(name: &[u8]) -> usize {
    const AROUND: usize = 128;
    2 * (name.len() + AROUND)
}

impl ClientNames {
    /// Looks up a name. The unnamed statement has the empty name.
    pub fn get(&self, name: &[u8]) -> Option<StatementId> {
        self.named.get(name).copied()
    }

    /// The memory use of the names, without their statements.
    pub fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Lists the names with their statements.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], StatementId)> {
        self.named.iter().map(|(name, id)| (name.as_slice(), *id))
    }

    /// Whether a Parse under this name is an error (42P05): only the unnamed one may be replaced.
    pub fn is_taken(&self, name: &[u8]) -> bool {
        !name.is_empty() && self.named.contains_key(name)
    }

    /// Records a name after its `ParseComplete`.
    pub fn on_parsed(&mut self, name: &[u8], id: StatementId, catalog: &mut StatementRegistry) {
        match self.named.insert(name.to_vec(), id) {
            Some(before) => catalog.release(before),
            None => self.bytes += name_memory_bytes(name),
        }
    }

    /// Removes a name, for Close or DEALLOCATE. Returns whether it existed: the protocol allows
    /// closing an unknown name.
    pub fn close(&mut self, name: &[u8], catalog: &mut StatementRegistry) -> bool {
        let found = self.named.remove(name);
        if let Some(id) = found {
            self.bytes -= name_memory_bytes(name);
            catalog.release(id);
        }
        found.is_some()
    }

    /// Removes all names, for DEALLOCATE ALL, DISCARD ALL or a disconnect.
    pub fn close_all(&mut self, catalog: &mut StatementRegistry) {
        self.bytes = 0;
        for (_, id) in std::mem::take(&mut self.named) {
            catalog.release(id);
        }
    }
}

/// What to send to a server before a Bind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preparation {
    /// The statement's name at this server.
    pub name: Rc<str>,
    /// Parse it first, under that name.
    pub parse: bool,
    /// Close this one before, to make room.
    pub close: Option<Rc<str>>,
}

/// The prepared statements on one server.
#[derive(Debug)]
pub struct ServerStatements {
    /// Each statement's name, and when it was last used.
    known: IdMap<StatementId, (Rc<str>, u64)>,
    by_use: BTreeMap<u64, StatementId>,
    /// The names of second copies. Each is closed to make room for the next Parse.
    spare: Vec<Rc<str>>,
    uses: u64,
    rounds: u64,
    most: usize,
    /// How many statements have leaked on the server, because an error skipped their Close.
    left_open: usize,
    /// A statement under a client's own name was sent, and its DEALLOCATE has not completed.
    pub has_stand_in: bool,
}

impl ServerStatements {
    /// Starts empty. The server will hold at most `most` statements.
    pub fn new(most: usize) -> Self {
        Self {
            known: IdMap::default(),
            by_use: BTreeMap::new(),
            spare: Vec::new(),
            uses: 0,
            rounds: 0,
            most: most.max(1),
            left_open: 0,
            has_stand_in: false,
        }
    }

    /// Whether the server has this statement.
    pub fn contains(&self, id: StatementId) -> bool {
        self.known.contains_key(&id)
    }

    /// Records a use of the statement, and returns what must be sent before it.
    pub fn prepare(&mut self, id: StatementId) -> Preparation {
        self.uses += 1;
        if let Some((name, used)) = self.known.get_mut(&id) {
            if *used + 1 < self.uses {
                self.by_use.remove(used);
                *used = self.uses;
                self.by_use.insert(self.uses, id);
            } else {
                // It is already the most recently used.
                self.uses = *used;
            }
            return Preparation {
                name: Rc::clone(name),
                parse: false,
                close: None,
            };
        }
        let is_full = self.known.len() >= self.most;
        let close = match self.spare.pop() {
            None if is_full => self.evict_oldest(),
            spare => spare,
        };
        self.rounds += 1;
        // The counter keeps this name distinct from an earlier one that the server may still have.
        let name: Rc<str> = format!("fm_{:x}_{:x}", id.0, self.rounds).into();
        self.known.insert(id, (Rc::clone(&name), self.uses));
        self.by_use.insert(self.uses, id);
        Preparation {
            name,
            parse: true,
            close,
        }
    }

    /// Records that the statement `own` has turned out to be the statement `shared`. If the server
    /// has both, the older one stays, because it has its plan.
    pub fn on_described(&mut self, own: StatementId, shared: StatementId) {
        if self.contains(shared) {
            let second = self.remove(own);
            self.spare.extend(second);
        } else if let Some((name, used)) = self.known.remove(&own) {
            self.known.insert(shared, (name, used));
            self.by_use.insert(used, shared);
        }
    }

    /// Forgets a statement whose Parse failed or was skipped after an error.
    pub fn on_parse_failed(&mut self, id: StatementId) {
        self.remove(id);
    }

    /// Counts a skipped Close. Returns true once `most` statements have leaked: then the server
    /// should be closed.
    pub fn on_close_skipped(&mut self) -> bool {
        self.left_open += 1;
        self.left_open >= self.most
    }

    /// Whether this error may have come between a stand-in and its DEALLOCATE. The server must then
    /// be closed, or another client could find the name.
    pub fn may_keep_placeholder(&mut self, failed: &SkippedSteps) -> bool {
        // No Parse is sent between the two, so a skipped one includes the stand-in's.
        std::mem::take(&mut self.has_stand_in) && !failed.dropped_ours.contains(&RequestKind::Parse)
    }

    /// Forgets all statements, after DEALLOCATE ALL or DISCARD ALL on this server.
    pub fn clear(&mut self) {
        self.known.clear();
        self.by_use.clear();
        self.spare.clear();
    }

    /// Lists the statements with their names on the server.
    pub fn names(&self) -> impl Iterator<Item = (&str, StatementId)> {
        self.known.iter().map(|(id, (name, _))| (&**name, *id))
    }

    /// Keeps only these statements, for a server that takes the place of a lost one.
    pub fn retain(&mut self, has: impl Fn(&[u8]) -> bool) {
        self.known.retain(|_, (name, _)| has(name.as_bytes()));
        self.by_use.retain(|_, id| self.known.contains_key(id));
    }

    fn evict_oldest(&mut self) -> Option<Rc<str>> {
        let (_, oldest) = self.by_use.pop_first()?;
        Some(self.known.remove(&oldest)?.0)
    }

    /// Forgets a statement. Returns its name, if the server had it.
    pub fn remove(&mut self, id: StatementId) -> Option<Rc<str>> {
        let (name, used) = self.known.remove(&id)?;
        self.by_use.remove(&used);
        Some(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(sql: &str, settings: &str) -> StatementKey {
        StatementKey {
            sql: sql.as_bytes().to_vec(),
            types: Vec::new(),
            under: ParseSettings::Known(settings.as_bytes().to_vec()),
            stale_before: 0,
            description: Description::Unasked,
        }
    }

    #[test]
    fn pitfall_09_one_name_of_two_clients_is_two_statements_and_one_content_is_one() {
        let mut catalog = StatementRegistry::default();
        let (mut ada, mut bob) = (ClientNames::default(), ClientNames::default());
        let (one, two) = (catalog.acquire(content("1", "")), catalog.acquire(content("2", "")));
        ada.on_parsed(b"s", one, &mut catalog);
        bob.on_parsed(b"s", two, &mut catalog);
        assert_ne!(ada.get(b"s"), bob.get(b"s"));
        assert_eq!(catalog.acquire(content("1", "")), one);
    }

    #[test]
    fn pitfall_11_the_same_text_under_other_settings_or_types_is_another() {
        let mut catalog = StatementRegistry::default();
        let same = content("select * from t", "a");
        let others = [
            StatementKey {
                under: ParseSettings::Known(b"b".to_vec()),
                ..same.clone()
            },
            StatementKey {
                types: vec![0, 0, 0, 23],
                ..same.clone()
            },
            StatementKey {
                under: catalog.intern_settings(None),
                ..same.clone()
            },
            StatementKey {
                under: catalog.intern_settings(None),
                ..same.clone()
            },
        ];
        let first = catalog.acquire(same);
        for other in others {
            assert_ne!(catalog.acquire(other), first);
        }
        assert_eq!(catalog.len(), 5, "and two of which nothing is known are two");
    }

    #[test]
    fn pitfall_10_close_and_deallocate_all_leave_nothing_behind() {
        let mut catalog = StatementRegistry::default();
        let mut names = ClientNames::default();
        for name in [&b"a"[..], b"b", b""] {
            let id = catalog.acquire(content("x", ""));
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
        let mut catalog = StatementRegistry::default();
        let mut names = ClientNames::default();
        for sql in ["1", "2"] {
            assert!(!names.is_taken(b""));
            let id = catalog.acquire(content(sql, ""));
            names.on_parsed(b"", id, &mut catalog);
        }
        assert_eq!(catalog.len(), 1);
        let id = names.get(b"").unwrap();
        assert_eq!(catalog.key_of(id).unwrap().sql, b"2");
        names.on_parsed(b"s", catalog.acquire(content("3", "")), &mut catalog);
        assert!(names.is_taken(b"s"));
    }

    #[test]
    fn a_server_parses_a_statement_once_and_forgets_the_one_unused_for_longest() {
        let mut catalog = StatementRegistry::default();
        let ids: Vec<_> = ["1", "2", "3"].map(|sql| catalog.acquire(content(sql, ""))).into();
        let mut server = ServerStatements::new(2);
        let first = server.prepare(ids[0]);
        let second = server.prepare(ids[1]);
        assert!(first.parse && second.parse);
        assert!(!server.prepare(ids[0]).parse);
        assert_eq!(server.prepare(ids[2]).close, Some(second.name));
        assert!(!server.prepare(ids[0]).parse, "it was used last");
    }

    #[test]
    fn pitfall_12_a_server_keeps_one_statement_for_each_description() {
        let (mut catalog, mut server) = (StatementRegistry::default(), ServerStatements::new(9));
        let [first, same, other] = [1, 1, 2].map(|hash| {
            let own = StatementKey {
                description: catalog.description(b"$1", &[]),
                ..content("$1", "")
            };
            let own = catalog.acquire(own);
            let sent = server.prepare(own);
            assert!(sent.parse);
            let shared = catalog.acquire_described(own, Description::Known(hash));
            server.on_described(own, shared.unwrap());
            (shared.unwrap(), sent)
        });
        assert_eq!(server.prepare(same.0).name, first.1.name);
        assert_eq!(server.prepare(other.0).name, other.1.name);
        assert_eq!(other.1.close, Some(same.1.name));
    }

    #[test]
    fn pitfall_13_a_parse_that_failed_is_sent_again_next_time() {
        let mut catalog = StatementRegistry::default();
        let id = catalog.acquire(content("selct", ""));
        let mut server = ServerStatements::new(2);
        let failed = server.prepare(id);
        server.on_parse_failed(id);
        let again = server.prepare(id);
        assert!(again.parse);
        assert_ne!(again.name, failed.name);
    }

    #[test]
    fn pitfall_12_a_stale_plan_is_parsed_anew_under_another_name() {
        let mut catalog = StatementRegistry::default();
        let before = content("select * from t", "");
        let after = StatementKey {
            stale_before: 1,
            ..before.clone()
        };
        let (before, after) = (catalog.acquire(before), catalog.acquire(after));
        let mut server = ServerStatements::new(2);
        let old = server.prepare(before);
        let new = server.prepare(after);
        assert!(new.parse && new.name != old.name);
        assert!(server.contains(before), "for who goes by its description");
    }
}
