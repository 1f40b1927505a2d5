//! Translates a client's Parse, Bind, Describe and Close to the statement names of its server.

use std::rc::Rc;

use flightmode_pooler::pending_replies::{Requester, SendAction};
use flightmode_pooler::prepared::{StatementId, StatementKey};
use flightmode_pooler::statement::{StatementKind, classify_statements};
use flightmode_pooler::statement_description::Description;
use flightmode_wire::client::{Bind, FromClient, Parse, StatementOrPortal};
use flightmode_wire::server::TxStatus;

use crate::prepared::build_statement_key;
use crate::relay::Relay;

/// The prefix of statement names on servers (see `ServerStatements`).
const OURS: &[u8] = b"fm_";
/// Above the memory cap, a client may prepare statements up to this many bytes in total.
const MOST_TEXTS: usize = 8 << 20;

impl Relay {
    /// Whether a message must wait for the replies to earlier groups, or to a DEALLOCATE in its own
    /// group.
    ///
    /// The proxy resolves names and restores settings when it sends a message. An outstanding reply
    /// may change both: a Parse may fail, or a `DISCARD ALL` may remove everything.
    pub(super) fn must_wait_for_replies(&self, tag: u8) -> bool {
        // COPY data belong to the running statement, and Terminate waits for nothing.
        if matches!(tag, b'd' | b'c' | b'f' | b'X') {
            return false;
        }
        let is_about_names = matches!(tag, b'P' | b'B' | b'D' | b'C' | b'Q' | b'E');
        if self.session.replies().is_in_group() {
            return is_about_names && self.session.is_deallocating();
        }
        // Any `ReadyForQuery` may end the transaction of a RESET. The startup settings come back then.
        let may_reapply = self.session.settings().needs_reapply() && self.session.replies().pending_ready_count() > 0;
        (is_about_names && self.statements.has_pending())
            || (may_reapply && !matches!(tag, b'S' | b'H'))
            || self.session.has_reset_in_flight()
    }

    /// Whether the server's unnamed statement may be another client's.
    fn may_have_foreign_unnamed(&self) -> bool {
        self.phase.server().is_some_and(|held| !held.has_unnamed)
    }

    pub(super) fn on_unnamed_parse(&mut self, parse: &Parse, raw: &[u8]) {
        let message = FromClient::Parse(*parse);
        let in_group = self.session.replies().is_in_group();
        if self.track_in_session(&message, raw, Requester::Clients) != SendAction::Forward {
            return;
        }
        let louder = self.rewrite_to_keep_warnings(parse.sql).map(|sql| {
            let mut bytes = Vec::new();
            FromClient::Parse(Parse { sql: &sql, ..*parse }).write(&mut bytes);
            bytes
        });
        let raw = louder.as_deref().unwrap_or(raw);
        self.send_to_server(raw);
        let is_first_here = self.may_have_foreign_unnamed();
        self.statements.on_unnamed_sent(raw, in_group, is_first_here);
        if let Some(held) = self.phase.server_mut() {
            held.has_unnamed = true;
        }
    }

    pub(super) fn on_parse(&mut self, parse: &Parse, raw: &[u8]) {
        let message = FromClient::Parse(*parse);
        if self.session.replies().is_skipping() {
            self.track_in_session(&message, raw, Requester::Clients);
            return;
        }
        if self.shard.is_short_of_memory() && self.statements.bytes_with_sql(&self.shard) > MOST_TEXTS {
            // The client keeps preparing statements without closing any.
            let words = "this client's prepared statements use up the remaining memory (memory_mb)";
            return self.disconnect("53200", words);
        }
        let louder = self.rewrite_to_keep_warnings(parse.sql);
        let parse = &Parse {
            sql: louder.as_deref().unwrap_or(parse.sql),
            ..*parse
        };
        let taken = self
            .statements
            .is_name_taken(parse.name)
            .then(|| self.statements.find(parse.name));
        let meaning = self.session.settings_for_parse(parse.sql);
        let under = self.shard.catalog.borrow_mut().intern_settings(meaning);
        let mut found = build_statement_key(parse, under, self.pool.stale_plans.get());
        found.description = self.shard.catalog.borrow_mut().description(parse.sql, parse.types);
        let describes = found.description != Description::Unasked;
        let id = match taken.flatten() {
            // The name exists. Send the Parse under the existing statement's name, so that the
            // server reports the error.
            Some(id) => id,
            None => self.shard.catalog.borrow_mut().acquire(found),
        };
        self.pool.counts.on_client_parse();
        let is_taken = taken.is_some();
        if !is_taken && self.session.may_have_failed() {
            // In a failed transaction the Parse must fail, so the server has to see it.
            self.close_on_server(id);
        }
        let Some((name, known)) = self.prepare_on_server(id, is_taken) else {
            return;
        };
        if known && !is_taken {
            self.statements.on_parse_sent(parse.name, Some(id), false);
            self.answer_locally(&message, raw);
            return;
        }
        if self.track_in_session(&message, raw, Requester::Clients) == SendAction::Forward {
            let mut bytes = Vec::new();
            let renamed = Parse {
                name: name.as_bytes(),
                ..*parse
            };
            renamed.write(&mut bytes);
            self.send_to_server(&bytes);
            let kept = (!is_taken).then_some(id);
            self.statements.on_parse_sent(parse.name, kept, true);
            if describes && !is_taken {
                self.send_own_message(&FromClient::Describe(StatementOrPortal::Statement(name.as_bytes())));
            }
        }
    }

    /// Handles a part of the answer to the Describe that `on_parse` has sent.
    pub(super) fn on_description(&mut self, tag: u8, body: &[u8]) {
        if let Some(held) = self.phase.server_mut() {
            let server = &mut held.server.prepared;
            self.statements.on_description(tag, body, server, &self.shard);
        }
    }

    /// Handles Close. The proxy answers it for a named statement, or if there is no server.
    /// Otherwise it is forwarded.
    pub(super) fn on_close(&mut self, object: StatementOrPortal, message: &FromClient, raw: &[u8]) {
        let has_name = matches!(object, StatementOrPortal::Statement(name) if !name.is_empty());
        if self.session.replies().is_skipping() {
            self.track_in_session(message, raw, Requester::Clients);
            return;
        }
        let is_first_here = self.may_have_foreign_unnamed();
        self.statements.on_close_sent(object, is_first_here);
        if has_name || self.phase.server().is_none() {
            self.answer_locally(message, raw);
        } else if self.track_in_session(message, raw, Requester::Clients) == SendAction::Forward {
            self.send_to_server(raw);
        }
    }

    /// Records a Parse or Close that was answered in an aborted transaction, for the next server.
    pub(super) fn on_prepared_without_server(&mut self, message: &FromClient, raw: &[u8]) {
        match *message {
            FromClient::Parse(parse) if parse.name.is_empty() => {
                self.statements.set_unnamed(Some(raw));
            }
            FromClient::Parse(parse) => {
                let meaning = self.session.parser_settings();
                let mut catalog = self.shard.catalog.borrow_mut();
                let under = catalog.intern_settings(meaning);
                let id = catalog.acquire(build_statement_key(&parse, under, self.pool.stale_plans.get()));
                drop(catalog);
                self.statements.repoint_name(parse.name, id, &self.shard);
            }
            FromClient::Close(StatementOrPortal::Statement(b"")) => {
                self.statements.set_unnamed(None);
            }
            FromClient::Close(StatementOrPortal::Statement(name)) => {
                self.statements.close(name, &self.shard);
            }
            _ => (),
        }
    }

    /// Closes the statement on this server, so that its next use parses it again.
    fn close_on_server(&mut self, id: StatementId) {
        let held = self.phase.server_mut();
        let known = held.and_then(|held| held.server.prepared.remove(id));
        if let Some(old) = known {
            self.send_own_message(&FromClient::Close(StatementOrPortal::Statement(old.as_bytes())));
        }
    }

    /// Returns the statement's name on the current server, and whether the server has it. With
    /// `inject`, sends a Parse if it is missing.
    fn prepare_on_server(&mut self, id: StatementId, inject: bool) -> Option<(Rc<str>, bool)> {
        let prepared = self.phase.server_mut()?.server.prepared.prepare(id);
        if let Some(old) = &prepared.close {
            self.send_own_message(&FromClient::Close(StatementOrPortal::Statement(old.as_bytes())));
        }
        if prepared.parse {
            self.pool.counts.on_server_parse();
        }
        if prepared.parse && inject {
            let found = self.shard.catalog.borrow().key_of(id).cloned();
            let Some(found) = found else {
                // No client refers to the statement any more.
                return Some((prepared.name, false));
            };
            self.statements.on_own_parse_sent(Some(id));
            self.send_own_message(&FromClient::Parse(Parse {
                name: prepared.name.as_bytes(),
                sql: &found.sql,
                types: &found.types,
            }));
            return Some((prepared.name, true));
        }
        Some((prepared.name, !prepared.parse))
    }

    pub(super) fn on_bind(&mut self, bind: &Bind, raw: &[u8]) {
        let message = FromClient::Bind(*bind);
        if self.session.replies().is_skipping() {
            self.track_in_session(&message, raw, Requester::Clients);
            return;
        }
        let name = self.ensure_prepared(bind.statement);
        if bind.statement.is_empty() {
            self.statements.on_unnamed_bound();
        }
        if self.track_in_session(&message, raw, Requester::Clients) != SendAction::Forward {
            return;
        }
        match name {
            Some(name) => {
                let mut bytes = Vec::new();
                let renamed = Bind {
                    statement: name.as_bytes(),
                    ..*bind
                };
                renamed.write_head(&mut bytes);
                self.pool.counts.on_bind();
                self.send_to_server(&bytes);
                self.send_to_server(bind.values);
            }
            None => self.send_to_server(raw),
        }
    }

    pub(super) fn on_describe(&mut self, name: &[u8], message: &FromClient, raw: &[u8]) {
        if self.session.replies().is_skipping() {
            self.track_in_session(message, raw, Requester::Clients);
            return;
        }
        let renamed = self.ensure_prepared(name);
        if self.track_in_session(message, raw, Requester::Clients) != SendAction::Forward {
            return;
        }
        match renamed {
            Some(renamed) => {
                let mut bytes = Vec::new();
                FromClient::Describe(StatementOrPortal::Statement(renamed.as_bytes())).write(&mut bytes);
                self.send_to_server(&bytes);
            }
            None => self.send_to_server(raw),
        }
    }

    /// The protocol-level statement that this DEALLOCATE names. Some drivers close statements only
    /// in this way.
    pub(super) fn statement_to_deallocate(&self, sql: &[u8]) -> Option<StatementId> {
        let front = sql.trim_ascii_start();
        if !front
            .get(..10)
            .is_some_and(|word| word.eq_ignore_ascii_case(b"deallocate"))
        {
            return None;
        }
        match classify_statements(sql, true).ok()?.as_slice() {
            [only] => match &only.said {
                StatementKind::Deallocate(Some(name)) => self.statements.find(name),
                _ => None,
            },
            _ => None,
        }
    }

    pub(super) fn on_deallocate(&mut self, id: StatementId, message: &FromClient, raw: &[u8]) {
        let Some((name, known)) = self.prepare_on_server(id, false) else {
            return;
        };
        let replies = self.session.replies();
        if !known && (replies.tx_status() != TxStatus::Failed || replies.is_running()) {
            // Prepare a dummy for the DEALLOCATE. The real SQL might fail, and the client would get
            // no answer.
            let sql = format!("PREPARE {name} AS SELECT");
            self.send_own_message(&FromClient::Query(sql.as_bytes()));
        }
        if self.track_in_session(message, raw, Requester::Clients) == SendAction::Forward {
            let mut bytes = Vec::new();
            FromClient::Query(format!("DEALLOCATE {name}").as_bytes()).write(&mut bytes);
            self.send_to_server(&bytes);
            self.forget_failed_parse(Some(id));
        }
    }

    /// Precedes the Execute of a DEALLOCATE with a stand-in under the client's name for the
    /// statement. The portal's SQL has that name, and the server would not know it.
    pub(super) fn send_placeholder(&mut self, portal: &[u8]) {
        let name = self.session.name_to_deallocate(portal);
        let name = name.filter(|name| self.statements.find(name).is_some());
        let (Some(name), Some(held)) = (name.map(<[u8]>::to_vec), self.phase.server_mut()) else {
            return;
        };
        held.server.prepared.has_stand_in = true;
        if name.starts_with(OURS) {
            // The name may also be that of a shared statement.
            held.server.prepared.clear();
            self.pool.machine.borrow_mut().close_at_checkin(held.id);
        }
        self.send_own_message(&FromClient::Close(StatementOrPortal::Statement(&name)));
        self.statements.on_own_parse_sent(None);
        self.send_own_message(&FromClient::Parse(Parse {
            name: &name,
            sql: b"SELECT",
            types: &[],
        }));
    }

    /// Handles a completed DEALLOCATE that was forwarded with the client's own name.
    pub(super) fn on_deallocated(&mut self, name: &[u8]) {
        if let Some(held) = self.phase.server_mut() {
            held.server.prepared.has_stand_in = false;
        }
        let is_ours = name.starts_with(OURS) && self.statements.find(name).is_none();
        if let (true, Some(held)) = (is_ours, self.phase.server_mut()) {
            // The client found a shared name in `pg_prepared_statements`. Other clients rely on it,
            // so retire this server.
            held.server.prepared.clear();
            self.pool.machine.borrow_mut().close_at_checkin(held.id);
        }
        self.statements.close(name, &self.shard);
    }

    /// The statement that a name refers to on this server. If it must be parsed here first, the
    /// current settings apply. If they differ from the original ones, it becomes a separate
    /// statement.
    fn resolve_statement(&mut self, name: &[u8], id: StatementId) -> StatementId {
        if self.phase.server().is_none_or(|held| held.server.prepared.contains(id)) {
            return id;
        }
        let mut catalog = self.shard.catalog.borrow_mut();
        let Some(found) = catalog.key_of(id).cloned() else {
            return id;
        };
        let meaning = self.session.settings_for_parse(&found.sql);
        // A statement with unknown settings is private already.
        if found.under.as_known() == meaning.as_deref() {
            return id;
        }
        let again = StatementKey {
            under: catalog.intern_settings(meaning),
            ..StatementKey::clone(&found)
        };
        let again = catalog.acquire(again);
        drop(catalog);
        self.statements.repoint_name(name, again, &self.shard);
        again
    }

    /// Makes sure that the server has the client's statement. Returns its name there, or `None` to
    /// keep the client's name.
    fn ensure_prepared(&mut self, name: &[u8]) -> Option<Rc<str>> {
        if !name.is_empty() {
            return match self.statements.find(name) {
                Some(id) => {
                    let id = self.resolve_statement(name, id);
                    self.prepare_on_server(id, true).map(|(name, _)| name)
                }
                // The client has no such statement, and must not reach a shared one by guessing its
                // name.
                None => name
                    .starts_with(OURS)
                    .then(|| format!("no_{}", String::from_utf8_lossy(name)).into()),
            };
        }
        if self.phase.server().is_none_or(|held| held.has_unnamed) {
            return None;
        }
        match self.statements.unnamed_parse().map(<[u8]>::to_vec) {
            Some(parse) => {
                if let Ok(message) = FromClient::read(b'P', &parse[5..]) {
                    self.statements.on_own_parse_sent(None);
                    self.send_own_message(&message);
                }
                if let Some(held) = self.phase.server_mut() {
                    held.has_unnamed = true;
                }
            }
            // Close the other client's unnamed statement. If an error skips this Close, that
            // statement stays.
            None => self.send_own_message(&FromClient::Close(StatementOrPortal::Statement(b""))),
        }
        None
    }
}
