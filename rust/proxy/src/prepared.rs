//! Tracks a client's prepared statements, so that they work on whichever server it gets.

use std::collections::VecDeque;

use flightmode_pooler::prepared::{ClientNames, ParseSettings, ServerStatements, StatementId, StatementKey};
use flightmode_pooler::statement_description::{DescribeCollector, Description};
use flightmode_wire::client::{Parse, StatementOrPortal};

use crate::shard_state::ShardState;

/// A client's Parse or Close in flight, or a Query between them.
enum PendingMessage {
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
pub struct ClientStatements {
    /// The Parse message of the unnamed statement. Empty if there is none.
    unnamed: Vec<u8>,
    /// Whether the unnamed statement has been bound.
    unnamed_ran: bool,
    /// Allocated at the client's first Parse. Most idle clients have prepared nothing.
    known: Option<Box<NamedStatements>>,
}

#[derive(Default)]
struct NamedStatements {
    names: ClientNames,
    pending: VecDeque<PendingMessage>,
    /// The bytes that `pending` holds.
    pending_bytes: usize,
    /// The Parse messages in flight that the proxy has sent on the client's behalf.
    injected: VecDeque<Option<StatementId>>,
    /// The name of the last Parse, while the server describes its statement to the proxy.
    describing: Option<Box<(Vec<u8>, DescribeCollector)>>,
}

impl PendingMessage {
    fn memory_bytes(&self) -> usize {
        match self {
            Self::Parse { name, .. } | Self::Close(name) => name.len(),
            Self::Unnamed { before, .. } | Self::Query(before) => before.len(),
            Self::ClosePortal => 0,
        }
    }
}

impl NamedStatements {
    fn push_pending(&mut self, pending: PendingMessage) {
        self.pending_bytes += pending.memory_bytes();
        self.pending.push_back(pending);
    }

    fn pop_pending(&mut self) -> Option<PendingMessage> {
        let first = self.pending.pop_front()?;
        self.pending_bytes -= first.memory_bytes();
        Some(first)
    }
}

/// A longer unnamed statement is dropped once it has run.
const LONGEST_KEPT: usize = 64 << 10;

impl ClientStatements {
    /// The memory that only this client uses, in bytes.
    pub fn memory_bytes(&self) -> usize {
        self.unnamed.capacity() + self.pending_bytes() + self.bytes_of_names()
    }

    pub fn bytes_of_names(&self) -> usize {
        self.known.as_ref().map_or(0, |known| known.names.memory_bytes())
    }

    /// Like `memory_bytes`, plus the SQL of its named statements, which other clients may share.
    pub fn bytes_with_sql(&self, shard: &ShardState) -> usize {
        let catalog = shard.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        let contents = named.filter_map(|(_, id)| catalog.key_of(id));
        self.memory_bytes() + contents.map(|content| content.memory_bytes()).sum::<usize>()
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
        let of_name = |pending: &PendingMessage| match pending {
            PendingMessage::Parse { .. } | PendingMessage::Close(_) => true,
            PendingMessage::Unnamed { is_first_here, .. } => *is_first_here,
            PendingMessage::Query(before) => !before.is_empty(),
            PendingMessage::ClosePortal => false,
        };
        let is_pending = |known: &NamedStatements| !known.injected.is_empty() || known.pending.iter().any(of_name);
        self.known.as_deref().is_some_and(is_pending)
    }

    fn named_mut(&mut self) -> &mut NamedStatements {
        self.known.get_or_insert_with(Box::default)
    }

    /// Looks up a name, including a Parse or Close in flight.
    pub fn find(&self, name: &[u8]) -> Option<StatementId> {
        let known = self.known.as_ref()?;
        let last = known.pending.iter().rev().find_map(|pending| match pending {
            PendingMessage::Parse {
                name: found,
                id: Some(id),
                ..
            } if found == name => Some(Some(*id)),
            PendingMessage::Close(found) if found == name => Some(None),
            _ => None,
        });
        last.unwrap_or_else(|| known.names.get(name))
    }

    /// The client's named statements, for a takeover.
    pub fn export_named(&self, shard: &ShardState) -> Vec<(Vec<u8>, StatementKey)> {
        let catalog = shard.catalog.borrow();
        let named = self.known.iter().flat_map(|known| known.names.iter());
        named
            .filter_map(|(name, id)| Some((name.to_vec(), StatementKey::clone(catalog.key_of(id)?))))
            .collect()
    }

    /// Restores the statements in the new process.
    pub fn from_takeover(kept: Vec<(Vec<u8>, StatementKey)>, unnamed: Vec<u8>, shard: &ShardState) -> Self {
        let mut statements = Self {
            unnamed,
            ..Self::default()
        };
        for (name, content) in kept {
            let id = shard.catalog.borrow_mut().acquire(content);
            statements.repoint_name(&name, id, shard);
        }
        statements
    }

    pub fn unnamed_parse(&self) -> Option<&[u8]> {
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
    pub fn repoint_name(&mut self, name: &[u8], id: StatementId, shard: &ShardState) {
        let names = &mut self.named_mut().names;
        names.on_parsed(name, id, &mut shard.catalog.borrow_mut());
    }

    /// Records the Parse of a named statement.
    pub fn on_parse_sent(&mut self, name: &[u8], id: Option<StatementId>, asked: bool) {
        let name = name.to_vec();
        self.named_mut().push_pending(PendingMessage::Parse { name, id, asked });
    }

    /// Records a Close. `is_first_here` is as for `on_unnamed_sent`.
    pub fn on_close_sent(&mut self, object: StatementOrPortal, is_first_here: bool) {
        let pending = match object {
            StatementOrPortal::Portal(_) => PendingMessage::ClosePortal,
            StatementOrPortal::Statement(b"") => PendingMessage::Unnamed {
                before: std::mem::take(&mut self.unnamed),
                is_first_here,
            },
            StatementOrPortal::Statement(name) => PendingMessage::Close(name.to_vec()),
        };
        self.named_mut().push_pending(pending);
    }

    /// Records the Parse of the unnamed statement. `in_group`: an earlier error may skip it.
    /// `is_first_here`: the server has another client's unnamed statement.
    pub fn on_unnamed_sent(&mut self, parse: &[u8], in_group: bool, is_first_here: bool) {
        let before = if in_group {
            std::mem::take(&mut self.unnamed)
        } else {
            Vec::new()
        };
        self.named_mut().push_pending(PendingMessage::Unnamed {
            before,
            is_first_here: in_group && is_first_here,
        });
        self.set_unnamed(Some(parse));
    }

    /// Records a simple query, which destroys the unnamed statement unless it is skipped.
    pub fn on_query_sent(&mut self, in_group: bool) {
        let before = std::mem::take(&mut self.unnamed);
        let is_behind = |known: &NamedStatements| !known.pending.is_empty();
        if in_group || self.known.as_deref().is_some_and(is_behind) {
            self.named_mut().push_pending(PendingMessage::Query(before));
        }
    }

    /// Records that a simple query has completed, or was skipped (`dropped`).
    pub fn on_query_done(&mut self, dropped: bool) {
        let Some(known) = &mut self.known else { return };
        if !matches!(known.pending.front(), Some(PendingMessage::Query(_))) {
            return;
        }
        if let (Some(PendingMessage::Query(before)), true) = (known.pop_pending(), dropped) {
            self.restore_unnamed(before);
        }
    }

    pub fn on_own_parse_sent(&mut self, id: Option<StatementId>) {
        self.named_mut().injected.push_back(id);
    }

    /// Completes the client's oldest Parse or Close.
    pub fn on_parse_or_close_done(&mut self, shard: &ShardState) {
        match self.named_mut().pop_pending() {
            Some(PendingMessage::Parse { name, id: Some(id), .. }) => {
                self.repoint_name(&name, id, shard);
                let description = shard.catalog.borrow().key_of(id).map(|one| one.description);
                self.named_mut().describing = matches!(description, Some(Description::Awaited(_)))
                    .then(|| Box::new((name, DescribeCollector::default())));
            }
            Some(PendingMessage::Close(name)) => self.close(&name, shard),
            _ => (),
        }
    }

    /// Handles a part of the answer to the proxy's Describe, which directly follows its Parse. At
    /// the end, the name leads to the statement that all clients with this answer share.
    pub fn on_description(&mut self, tag: u8, body: &[u8], server: &mut ServerStatements, shard: &ShardState) {
        let known = self.named_mut();
        let Some((name, describing)) = known.describing.as_deref_mut() else {
            return;
        };
        let Some(description) = describing.on_message(tag, body) else {
            return;
        };
        let mut catalog = shard.catalog.borrow_mut();
        let own = known.names.get(name);
        let common = own.and_then(|own| catalog.acquire_described(own, description));
        if let (Some(own), Some(common)) = (own, common) {
            known.names.on_parsed(name, common, &mut catalog);
            server.on_described(own, common);
        }
        known.describing = None;
    }

    /// Completes the proxy's oldest Parse.
    pub fn on_own_parse_done(&mut self) {
        self.named_mut().injected.pop_front();
    }

    /// Drops the client's oldest Parse or Close, which has failed (`ran`) or was skipped. A name
    /// that it would have closed stays valid. Returns the statement that the server therefore
    /// lacks.
    pub fn on_parse_or_close_failed(&mut self, ran: bool, shard: &ShardState) -> Option<StatementId> {
        match self.named_mut().pop_pending()? {
            PendingMessage::Parse { id, asked, .. } => {
                let id = id?;
                shard.catalog.borrow_mut().release(id);
                asked.then_some(id)
            }
            PendingMessage::Unnamed { before, .. } => {
                // A failed Parse has still destroyed the previous unnamed statement.
                self.restore_unnamed(if ran { Vec::new() } else { before });
                None
            }
            _ => None,
        }
    }

    /// Restores the unnamed statement, up to the next message in flight that replaces it.
    fn restore_unnamed(&mut self, parse: Vec<u8>) {
        let known = self.named_mut();
        let next = known.pending.iter_mut().find_map(|pending| match pending {
            PendingMessage::Unnamed { before, .. } | PendingMessage::Query(before) => Some(before),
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

    pub fn on_own_parse_failed(&mut self) -> Option<StatementId> {
        self.named_mut().injected.pop_front().flatten()
    }

    pub fn is_name_taken(&self, name: &[u8]) -> bool {
        let Some(known) = &self.known else {
            return false;
        };
        let last = known.pending.iter().rev().find_map(|pending| match pending {
            PendingMessage::Parse { name: found, .. } if found == name => Some(true),
            PendingMessage::Close(found) if found == name => Some(false),
            _ => None,
        });
        last.unwrap_or_else(|| known.names.is_taken(name))
    }

    pub fn close(&mut self, name: &[u8], shard: &ShardState) {
        if let Some(known) = &mut self.known {
            known.names.close(name, &mut shard.catalog.borrow_mut());
        }
    }

    pub fn close_all(&mut self, shard: &ShardState) {
        if let Some(known) = &mut self.known {
            known.names.close_all(&mut shard.catalog.borrow_mut());
        }
    }

    /// Forgets the messages in flight. The names stay, and the previous unnamed statement returns.
    pub fn on_server_lost(&mut self, shard: &ShardState) {
        let Some(known) = &mut self.known else { return };
        known.pending_bytes = 0;
        let mut first = None;
        for pending in known.pending.drain(..) {
            match pending {
                PendingMessage::Parse { id: Some(id), .. } => {
                    shard.catalog.borrow_mut().release(id);
                }
                PendingMessage::Unnamed { before, .. } | PendingMessage::Query(before) => {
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
    pub fn release_all(&mut self, shard: &ShardState) {
        self.on_server_lost(shard);
        self.close_all(shard);
    }
}

/// Builds the identity of a Parse.
pub fn build_statement_key(parse: &Parse, under: ParseSettings, stale_before: u64) -> StatementKey {
    StatementKey {
        stale_before,
        description: Description::Unasked,
        sql: parse.sql.to_vec(),
        types: parse.types.to_vec(),
        under,
    }
}
