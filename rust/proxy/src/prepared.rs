//! Tracks a client's prepared statements, so that they work on whichever server it gets. Also
//! builds the SQL that applies its settings.

use std::collections::VecDeque;

use flightmode_pooler::description::{Describing, Description};
use flightmode_pooler::guc::Change;
use flightmode_pooler::notices::told;
use flightmode_pooler::prepared::{Content, Names, Prepared, StatementId, Under};
use flightmode_pooler::startup_parameters::DATE_STYLE;
use flightmode_wire::client::{Object, Parse};

use crate::hub::Hub;

/// A client's Parse or Close in flight, or a Query between them.
enum Pending {
    Parse {
        name: Vec<u8>,
        /// `None` if the name already exists, so that the Parse will fail.
        id: Option<StatementId>,
        /// Whether the Parse was sent to the server. If not, the server already has the statement.
        asked: bool,
    },
    Close(Vec<u8>),
    ClosePortal,
    /// A Parse or Close of the unnamed statement.
    Unnamed {
        /// The previous unnamed statement, which returns if an error skips this message.
        before: Vec<u8>,
        /// If this message is skipped, the server still has another client's unnamed statement.
        is_first_here: bool,
    },
    /// A simple query, which destroys the unnamed statement. Holds the previous one.
    Query(Vec<u8>),
}

/// One client's prepared statements.
#[derive(Default)]
pub struct Statements {
    /// The Parse message of the unnamed statement. Empty if there is none.
    unnamed: Vec<u8>,
    /// Whether the unnamed statement has been bound.
    unnamed_ran: bool,
    /// Allocated at the client's first Parse. Most idle clients have prepared nothing.
    known: Option<Box<Known>>,
}

#[derive(Default)]
struct Known {
    names: Names,
    pending: VecDeque<Pending>,
    /// The bytes that `pending` holds.
    pending_bytes: usize,
    /// The Parse messages in flight that the proxy has sent on the client's behalf.
    injected: VecDeque<Option<StatementId>>,
    /// The name of the last Parse, while the server describes its statement to the proxy.
    describing: Option<Box<(Vec<u8>, Describing)>>,
}

impl Pending {
    fn bytes(&self) -> usize {
        match self {
            Self::Parse { name, .. } | Self::Close(name) => name.len(),
            Self::Unnamed { before, .. } | Self::Query(before) => before.len(),
            Self::ClosePortal => 0,
        }
    }
}

impl Known {
    fn push(&mut self, pending: Pending) {
        self.pending_bytes += pending.bytes();
        self.pending.push_back(pending);
    }

    fn pop(&mut self) -> Option<Pending> {
        let first = self.pending.pop_front()?;
        self.pending_bytes -= first.bytes();
        Some(first)
    }
}

/// A longer unnamed statement is dropped once it has run.
const LONGEST_KEPT: usize = 64 << 10;

impl Statements {
    /// The memory that only this client uses, in bytes.
    pub fn bytes(&self) -> usize {
        self.unnamed.capacity() + self.pending_bytes() + self.bytes_of_names()
    }

    pub fn bytes_of_names(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.names.bytes())
    }

    /// Like `bytes`, plus the SQL of its named statements, which other clients may share.
    pub fn bytes_of_texts(&self, hub: &Hub) -> usize {
        let catalog = hub.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        let contents = named.filter_map(|(_, id)| catalog.content(id));
        self.bytes() + contents.map(|content| content.bytes()).sum::<usize>()
    }

    /// Drops a long unnamed statement at the end of its group, so that an INSERT of 50 MB is not
    /// kept. Binding it again without a Parse fails with 26000.
    pub fn on_ready(&mut self) {
        if self.unnamed_ran && self.unnamed.len() > LONGEST_KEPT {
            self.set_unnamed(None);
        }
    }

    pub fn on_unnamed_bound(&mut self) {
        self.unnamed_ran = true;
    }

    /// The bytes held for messages in flight.
    pub fn pending_bytes(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.pending_bytes)
    }

    /// Whether an outstanding reply may still change what a name means, or whether the server has
    /// it.
    pub fn has_pending(&self) -> bool {
        let of_name = |pending: &Pending| match pending {
            Pending::Parse { .. } | Pending::Close(_) => true,
            Pending::Unnamed { is_first_here, .. } => *is_first_here,
            Pending::Query(before) => !before.is_empty(),
            Pending::ClosePortal => false,
        };
        let is_pending =
            |known: &Known| !known.injected.is_empty() || known.pending.iter().any(of_name);
        self.known.as_deref().is_some_and(is_pending)
    }

    fn known(&mut self) -> &mut Known {
        self.known.get_or_insert_with(Box::default)
    }

    /// Looks up a name, including a Parse or Close in flight.
    pub fn find(&self, name: &[u8]) -> Option<StatementId> {
        let known = self.known.as_ref()?;
        let last = known
            .pending
            .iter()
            .rev()
            .find_map(|pending| match pending {
                Pending::Parse {
                    name: found,
                    id: Some(id),
                    ..
                } if found == name => Some(Some(*id)),
                Pending::Close(found) if found == name => Some(None),
                _ => None,
            });
        last.unwrap_or_else(|| known.names.get(name))
    }

    /// The client's named statements, for a takeover.
    pub fn contents(&self, hub: &Hub) -> Vec<(Vec<u8>, Content)> {
        let catalog = hub.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        named
            .filter_map(|(name, id)| Some((name.to_vec(), Content::clone(catalog.content(id)?))))
            .collect()
    }

    /// Restores the statements in the new process.
    pub fn carried(kept: Vec<(Vec<u8>, Content)>, unnamed: Vec<u8>, hub: &Hub) -> Self {
        let mut statements = Self {
            unnamed,
            ..Self::default()
        };
        for (name, content) in kept {
            let id = hub.catalog.borrow_mut().keep(content);
            statements.lead(&name, id, hub);
        }
        statements
    }

    pub fn unnamed(&self) -> Option<&[u8]> {
        Some(self.unnamed.as_slice()).filter(|parse| !parse.is_empty())
    }

    /// Replaces the unnamed statement. It lives until the next one, or the next simple query.
    pub fn set_unnamed(&mut self, parse: Option<&[u8]>) {
        self.unnamed_ran = false;
        match parse {
            Some(parse) => {
                // Reuse the buffer, since the next statement is usually similar. But do not keep an
                // oversized one.
                let is_much = self.unnamed.capacity() > (4 << 10).max(2 * parse.len());
                if is_much {
                    self.unnamed = Vec::new();
                }
                self.unnamed.clear();
                self.unnamed.extend_from_slice(parse);
            }
            None => self.unnamed = Vec::new(),
        }
    }

    /// Points a name at a statement, for example at the same SQL under other settings.
    pub fn lead(&mut self, name: &[u8], id: StatementId, hub: &Hub) {
        let names = &mut self.known().names;
        names.on_parsed(name, id, &mut hub.catalog.borrow_mut());
    }

    /// Records the Parse of a named statement.
    pub fn on_parse_sent(&mut self, name: &[u8], id: Option<StatementId>, asked: bool) {
        let name = name.to_vec();
        self.known().push(Pending::Parse { name, id, asked });
    }

    /// Records a Close. `is_first_here` is as for `on_unnamed_sent`.
    pub fn on_close_sent(&mut self, object: Object, is_first_here: bool) {
        let pending = match object {
            Object::Portal(_) => Pending::ClosePortal,
            Object::Statement(b"") => Pending::Unnamed {
                before: std::mem::take(&mut self.unnamed),
                is_first_here,
            },
            Object::Statement(name) => Pending::Close(name.to_vec()),
        };
        self.known().push(pending);
    }

    /// Records the Parse of the unnamed statement. `in_group`: an earlier error may skip it.
    /// `is_first_here`: the server has another client's unnamed statement.
    pub fn on_unnamed_sent(&mut self, parse: &[u8], in_group: bool, is_first_here: bool) {
        let before = if in_group {
            std::mem::take(&mut self.unnamed)
        } else {
            Vec::new()
        };
        self.known().push(Pending::Unnamed {
            before,
            is_first_here: in_group && is_first_here,
        });
        self.set_unnamed(Some(parse));
    }

    /// Records a simple query, which destroys the unnamed statement unless it is skipped.
    pub fn on_query_sent(&mut self, in_group: bool) {
        let before = std::mem::take(&mut self.unnamed);
        let is_behind = |known: &Known| !known.pending.is_empty();
        if in_group || self.known.as_deref().is_some_and(is_behind) {
            self.known().push(Pending::Query(before));
        }
    }

    /// Records that a simple query has completed, or was skipped (`dropped`).
    pub fn on_query_over(&mut self, dropped: bool) {
        let Some(known) = &mut self.known else { return };
        if !matches!(known.pending.front(), Some(Pending::Query(_))) {
            return;
        }
        if let (Some(Pending::Query(before)), true) = (known.pop(), dropped) {
            self.is_unnamed_again(before);
        }
    }

    pub fn on_injected(&mut self, id: Option<StatementId>) {
        self.known().injected.push_back(id);
    }

    /// Completes the client's oldest Parse or Close.
    pub fn on_named(&mut self, hub: &Hub) {
        match self.known().pop() {
            Some(Pending::Parse {
                name, id: Some(id), ..
            }) => {
                self.lead(&name, id, hub);
                let description = hub.catalog.borrow().content(id).map(|one| one.description);
                self.known().describing = matches!(description, Some(Description::Awaited(_)))
                    .then(|| Box::new((name, Describing::default())));
            }
            Some(Pending::Close(name)) => self.close(&name, hub),
            _ => (),
        }
    }

    /// Handles a part of the answer to the proxy's Describe, which directly follows its Parse. At
    /// the end, the name leads to the statement that all clients with this answer share.
    pub fn on_description(&mut self, tag: u8, body: &[u8], server: &mut Prepared, hub: &Hub) {
        let known = self.known();
        let Some((name, describing)) = known.describing.as_deref_mut() else {
            return;
        };
        let Some(description) = describing.on_message(tag, body) else {
            return;
        };
        let mut catalog = hub.catalog.borrow_mut();
        let own = known.names.get(name);
        let shared = own.and_then(|own| catalog.keep_described(own, description));
        if let (Some(own), Some(shared)) = (own, shared) {
            known.names.on_parsed(name, shared, &mut catalog);
            server.on_described(own, shared);
        }
        known.describing = None;
    }

    /// Completes the proxy's oldest Parse.
    pub fn on_injected_done(&mut self) {
        self.known().injected.pop_front();
    }

    /// Drops the client's oldest Parse or Close, which has failed (`ran`) or was skipped. A name
    /// that it would have closed stays valid. Returns the statement that the server therefore
    /// lacks.
    pub fn on_dropped(&mut self, ran: bool, hub: &Hub) -> Option<StatementId> {
        match self.known().pop()? {
            Pending::Parse { id, asked, .. } => {
                let id = id?;
                hub.catalog.borrow_mut().release(id);
                asked.then_some(id)
            }
            Pending::Unnamed { before, .. } => {
                // A failed Parse has still destroyed the previous unnamed statement.
                self.is_unnamed_again(if ran { Vec::new() } else { before });
                None
            }
            _ => None,
        }
    }

    /// Restores the unnamed statement, up to the next message in flight that replaces it.
    fn is_unnamed_again(&mut self, parse: Vec<u8>) {
        let known = self.known();
        let next = known.pending.iter_mut().find_map(|pending| match pending {
            Pending::Unnamed { before, .. } | Pending::Query(before) => Some(before),
            _ => None,
        });
        match next {
            Some(before) => {
                known.pending_bytes = known.pending_bytes + parse.len() - before.len();
                *before = parse;
            }
            None => self.unnamed = parse,
        }
    }

    pub fn on_injected_dropped(&mut self) -> Option<StatementId> {
        self.known().injected.pop_front().flatten()
    }

    pub fn is_taken(&self, name: &[u8]) -> bool {
        let Some(known) = &self.known else {
            return false;
        };
        let last = known
            .pending
            .iter()
            .rev()
            .find_map(|pending| match pending {
                Pending::Parse { name: found, .. } if found == name => Some(true),
                Pending::Close(found) if found == name => Some(false),
                _ => None,
            });
        last.unwrap_or_else(|| known.names.is_taken(name))
    }

    pub fn close(&mut self, name: &[u8], hub: &Hub) {
        if let Some(known) = &mut self.known {
            known.names.close(name, &mut hub.catalog.borrow_mut());
        }
    }

    pub fn close_all(&mut self, hub: &Hub) {
        if let Some(known) = &mut self.known {
            known.names.close_all(&mut hub.catalog.borrow_mut());
        }
    }

    /// Forgets the messages in flight. The names stay, and the previous unnamed statement returns.
    pub fn on_server_lost(&mut self, hub: &Hub) {
        let Some(known) = &mut self.known else { return };
        known.pending_bytes = 0;
        let mut first = None;
        for pending in known.pending.drain(..) {
            match pending {
                Pending::Parse { id: Some(id), .. } => hub.catalog.borrow_mut().release(id),
                Pending::Unnamed { before, .. } | Pending::Query(before) => {
                    first.get_or_insert(before);
                }
                _ => (),
            }
        }
        known.injected.clear();
        if let Some(before) = first {
            self.unnamed = before;
        }
    }

    /// Releases all statements of a client that has disconnected.
    pub fn forget(&mut self, hub: &Hub) {
        self.on_server_lost(hub);
        self.close_all(hub);
    }
}

/// Builds the identity of a Parse.
pub fn content(parse: &Parse, under: Under, stale_before: u64) -> Content {
    Content {
        stale_before,
        description: Description::Unasked,
        sql: parse.sql.to_vec(),
        types: parse.types.to_vec(),
        under,
    }
}

/// Builds the queries that apply a client's settings. A change of `client_encoding` gets a query of
/// its own, first, because the server decodes a whole query when it arrives.
pub fn set_all(changes: &[Change]) -> Vec<Vec<u8>> {
    let (encoding, others): (Vec<_>, Vec<_>) = changes
        .iter()
        .partition(|(name, _)| name == b"client_encoding");
    let texts = [encoding, others].into_iter();
    texts
        .filter(|changes| !changes.is_empty())
        .map(set_in_one)
        .collect()
}

fn set_in_one(changes: Vec<&Change>) -> Vec<u8> {
    let mut sql = Vec::new();
    for (name, value) in changes {
        let Some(value) = value else {
            reset(name, &mut sql);
            continue;
        };
        if name == DATE_STYLE {
            // A part that the value omits must come from the server's default, not from the
            // previous client.
            reset(name, &mut sql);
        }
        sql.extend_from_slice(b"SELECT pg_catalog.set_config(");
        literal(name, &mut sql);
        sql.push(b',');
        literal(told(name, value), &mut sql);
        sql.extend_from_slice(b",false);");
    }
    sql
}

fn reset(name: &[u8], sql: &mut Vec<u8>) {
    sql.extend_from_slice(b"RESET ");
    for part in name.split(|byte| *byte == b'.') {
        if sql.last() == Some(&b'"') {
            sql.push(b'.');
        }
        identifier(part, sql);
    }
    sql.push(b';');
}

/// Writes a string literal that is valid for either value of `standard_conforming_strings`.
fn literal(text: &[u8], sql: &mut Vec<u8>) {
    if text.contains(&b'\\') {
        sql.push(b'E');
    }
    sql.push(b'\'');
    for byte in text {
        if matches!(byte, b'\'' | b'\\') {
            sql.push(*byte);
        }
        sql.push(*byte);
    }
    sql.push(b'\'');
}

/// Writes a quoted identifier.
pub fn identifier(name: &[u8], sql: &mut Vec<u8>) {
    sql.push(b'"');
    for byte in name {
        if *byte == b'"' {
            sql.push(b'"');
        }
        sql.push(*byte);
    }
    sql.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_quoted_so_that_they_mean_themselves() {
        let changes = [
            (b"app.x".to_vec(), None),
            (b"search_path".to_vec(), Some(b"\"a'b\", c\\d".to_vec())),
        ];
        let expected =
            r#"RESET "app"."x";SELECT pg_catalog.set_config('search_path',E'"a''b", c\\d',false);"#;
        assert_eq!(set_all(&changes), [expected.as_bytes()]);
    }

    #[test]
    fn a_date_style_takes_nothing_over_from_the_last_client() {
        let changes = [(b"datestyle".to_vec(), Some(b"SQL".to_vec()))];
        let expected =
            br#"RESET "datestyle";SELECT pg_catalog.set_config('datestyle','SQL',false);"#;
        assert_eq!(set_all(&changes), [expected]);
    }

    #[test]
    fn a_server_is_never_told_to_keep_its_warnings() {
        let changes = [(b"client_min_messages".to_vec(), Some(b"error".to_vec()))];
        let expected = b"SELECT pg_catalog.set_config('client_min_messages','warning',false);";
        assert_eq!(set_all(&changes), [expected]);
    }

    #[test]
    fn an_encoding_holds_before_any_text_in_it_comes() {
        let changes = [
            (b"app.x".to_vec(), Some("José".as_bytes().to_vec())),
            (b"client_encoding".to_vec(), None),
        ];
        let texts = set_all(&changes);
        assert_eq!(texts[0], br#"RESET "client_encoding";"#);
        assert_eq!(texts.len(), 2);
        assert!(!set_all(&changes[..1])[0].starts_with(b"RESET"));
    }
}
