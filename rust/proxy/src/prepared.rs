//! A client's prepared statements, on their way to whichever server it has.

use std::collections::VecDeque;

use flightmode_pooler::guc::Change;
use flightmode_pooler::notices::told;
use flightmode_pooler::prepared::{Content, Names, StatementId, Under};
use flightmode_pooler::startup_parameters::DATE_STYLE;
use flightmode_wire::client::{Object, Parse};

use crate::hub::Hub;

/// A Parse or Close of the client that is not answered yet, or a Query among them.
enum Pending {
    Parse {
        name: Vec<u8>,
        /// None: a name that is taken.
        id: Option<StatementId>,
        /// The server was asked; else it has the statement already.
        asked: bool,
    },
    Close(Vec<u8>),
    ClosePortal,
    /// A Parse or Close of the unnamed statement.
    Unnamed {
        /// What it is again if an error skips this.
        before: Vec<u8>,
        /// So its server has another client's then.
        is_first_here: bool,
    },
    /// The same: a query ends the unnamed statement.
    Query(Vec<u8>),
}

/// See the module.
#[derive(Default)]
pub struct Statements {
    /// Its Parse; empty: there is none.
    unnamed: Vec<u8>,
    /// Whether that was bound already.
    unnamed_ran: bool,
    /// Only of a client that has prepared anything: most of those that are idle have not.
    known: Option<Box<Known>>,
}

#[derive(Default)]
struct Known {
    names: Names,
    pending: VecDeque<Pending>,
    /// Bytes of the names in it.
    pending_bytes: usize,
    /// Those that we asked the server to parse, in the client's place.
    injected: VecDeque<Option<StatementId>>,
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

/// A longer unnamed statement is not kept for later once it has run.
const LONGEST_KEPT: usize = 64 << 10;

impl Statements {
    /// Bytes that are kept for this client alone.
    pub fn bytes(&self) -> usize {
        self.unnamed.capacity() + self.pending_bytes() + self.bytes_of_names()
    }

    pub fn bytes_of_names(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.names.bytes())
    }

    /// Bytes of the texts that it has names for, and of the names.
    pub fn bytes_of_texts(&self, hub: &Hub) -> usize {
        let catalog = hub.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        let contents = named.filter_map(|(_, id)| catalog.content(id));
        self.bytes() + contents.map(|content| content.bytes()).sum::<usize>()
    }

    /// The client's group is over.  An INSERT of 50 MB must not be kept until the next one comes.  Who
    /// binds it once more without a Parse hears that there is none (26000).
    pub fn on_ready(&mut self) {
        if self.unnamed_ran && self.unnamed.len() > LONGEST_KEPT {
            self.set_unnamed(None);
        }
    }

    pub fn on_unnamed_bound(&mut self) {
        self.unnamed_ran = true;
    }

    /// Of what waits for an answer: in bytes.
    pub fn pending_bytes(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.pending_bytes)
    }

    /// Whether a statement's name may yet lead elsewhere than it does, or its server not have it.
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

    /// Where a client's name leads, also before its Parse is answered.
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

    /// What the client has names for, to be carried to another process.
    pub fn contents(&self, hub: &Hub) -> Vec<(Vec<u8>, Content)> {
        let catalog = hub.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        named
            .filter_map(|(name, id)| Some((name.to_vec(), Content::clone(catalog.content(id)?))))
            .collect()
    }

    /// The same, in that process.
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

    /// The unnamed statement lives until the next one or the next simple query.
    pub fn set_unnamed(&mut self, parse: Option<&[u8]>) {
        self.unnamed_ran = false;
        match parse {
            Some(parse) => {
                // Mostly the same again, or one like it; but a long one is not paid for ever.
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

    /// A name of the client leads to the same text under other settings.
    pub fn lead(&mut self, name: &[u8], id: StatementId, hub: &Hub) {
        let names = &mut self.known().names;
        names.on_parsed(name, id, &mut hub.catalog.borrow_mut());
    }

    /// Of one that has a name.
    pub fn on_parse_sent(&mut self, name: &[u8], id: Option<StatementId>, asked: bool) {
        let name = name.to_vec();
        self.known().push(Pending::Parse { name, id, asked });
    }

    /// `is_first_here`: as in `on_unnamed_sent`.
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

    /// `in_group`: something before it may fail, and this is skipped then.  `is_first_here`: its
    /// server has another client's.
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

    /// A simple query, which ends the unnamed statement unless it is skipped.
    pub fn on_query_sent(&mut self, in_group: bool) {
        let before = std::mem::take(&mut self.unnamed);
        let is_behind = |known: &Known| !known.pending.is_empty();
        if in_group || self.known.as_deref().is_some_and(is_behind) {
            self.known().push(Pending::Query(before));
        }
    }

    /// One is done, or never will be (`dropped`).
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

    /// The oldest Parse or Close of the client is done.
    pub fn on_named(&mut self, hub: &Hub) {
        match self.known().pop() {
            Some(Pending::Parse {
                name, id: Some(id), ..
            }) => self.lead(&name, id, hub),
            Some(Pending::Close(name)) => self.close(&name, hub),
            _ => (),
        }
    }

    /// The oldest Parse of ours is done.
    pub fn on_injected_done(&mut self) {
        self.known().injected.pop_front();
    }

    /// The oldest Parse or Close of the client will never be: a name that was to be closed leads
    /// where it did.  `ran`: it is what has failed.  What the server does not have after all.
    pub fn on_dropped(&mut self, ran: bool, hub: &Hub) -> Option<StatementId> {
        match self.known().pop()? {
            Pending::Parse { id, asked, .. } => {
                let id = id?;
                hub.catalog.borrow_mut().release(id);
                asked.then_some(id)
            }
            Pending::Unnamed { before, .. } => {
                // A Parse that fails has ended the one before it.
                self.is_unnamed_again(if ran { Vec::new() } else { before });
                None
            }
            _ => None,
        }
    }

    /// The unnamed statement is this one, up to where the client has sent something else.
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

    /// What was under way is not any more; the names stay, and the statement without one is what it
    /// was before.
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

    /// The client has gone.
    pub fn forget(&mut self, hub: &Hub) {
        self.on_server_lost(hub);
        self.close_all(hub);
    }
}

/// What makes a Parse the same as another.
pub fn content(parse: &Parse, under: Under, stale_before: u64) -> Content {
    Content {
        stale_before,
        sql: parse.sql.to_vec(),
        types: parse.types.to_vec(),
        under,
    }
}

/// The statements that bring a server to a client's settings, one text or two: the encoding of a
/// text is that which holds when it comes, so what changes it goes ahead of everything else.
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
            // What the value does not say is the server's own, and not the last client's.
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

/// A text that means the same whatever `standard_conforming_strings` says.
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

/// In double quotes.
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
