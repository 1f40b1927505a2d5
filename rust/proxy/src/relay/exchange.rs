//! Handles a client's messages and its server's replies, one message at a time.

mod completed_steps;
mod fast_path;
mod held_answer;
mod large_messages;
mod no_server;
mod prepared;
mod refused_settings;
mod stale_plan;
mod unconfirmed_commit;

use std::rc::Rc;

use bytes::{Buf, BytesMut};
use flightmode_pooler::pending_replies::{RequestKind, Requester, SendAction};
use flightmode_pooler::pool::ServerId;
use flightmode_pooler::session::{Deallocated, Session};
use flightmode_wire::client::{FromClient, StatementOrPortal};
use flightmode_wire::frame::{ConnectionStage, Frame, FrameRules, HEADER, Peer};
use flightmode_wire::server::{FromServer, TxStatus};

use super::{Phase, Relay, UnconfirmedCommit, replay};
use crate::client_reader::{NextMessage, needs_server};
use crate::config::PoolMode;
use crate::net::buffers::{acquire_buffer, release_buffer};
use crate::server::library::FLUSH;
pub use fast_path::PendingRound;
use large_messages::placeholder_message;
use stale_plan::is_stale_plan;

/// A longer row from the server is forwarded in parts.
const WHOLE: usize = 64 << 10;
/// The proxy stops reading from a client once this many messages await their replies.
const MOST_OWED: usize = 4 << 10;

impl Relay {
    // ------------------------------------------------------------------ the client

    /// Processes as much of the client's input as possible.
    pub fn process_client_input(&mut self) {
        let has_nothing = self.source.is_empty() && !self.session.settings().needs_reapply();
        if has_nothing || self.begin_round() {
            return;
        }
        let limit = self.buffer_limit();
        let owed_much = self.has_reply_backlog(limit);
        // The current message.
        let mut raw = BytesMut::new();
        while self.phase.accepts_messages() && self.has_buffer_room(limit) {
            if self.source.is_mid_message() {
                if !self.forward_row_part() {
                    break;
                }
                continue;
            }
            if self.waits_for_reread() || self.try_reapply_settings() {
                break;
            }
            match self.source.peek_next() {
                Ok(None) => break,
                Ok(Some(next)) => {
                    if !self.process_next_message(&next, &mut raw) {
                        break;
                    }
                }
                Err(wrong) => {
                    self.disconnect("08P01", &wrong.to_string());
                    break;
                }
            }
        }
        if !raw.is_empty() {
            raw.clear();
            release_buffer(&mut raw);
        }
        if !owed_much && self.has_reply_backlog(limit) {
            // The server may buffer the replies that we wait for until it gets a Flush.
            self.send_flush();
        }
    }

    /// Whether too many replies are outstanding. The proxy's own replies that queue behind the
    /// server's are in no buffer, but still use memory.
    pub fn has_reply_backlog(&self, limit: usize) -> bool {
        self.session.replies().pending_count() >= MOST_OWED || self.statements.pending_bytes() >= limit
    }

    /// The proxy's own replies count too: no server slows down a client that only sends Sync.
    pub(super) fn has_buffer_room(&self, limit: usize) -> bool {
        self.to_client.len() < limit
            && !self.has_reply_backlog(limit)
            && self.phase.server().is_none_or(|held| held.server.unsent.len() < limit)
    }

    /// Returns whether the message was consumed. If not, it waits for a server.
    fn process_next_message(&mut self, next: &NextMessage, raw: &mut BytesMut) -> bool {
        let &NextMessage::Whole {
            tag,
            body_first,
            length,
        } = next
        else {
            return self.forward_row_start();
        };
        if self.must_wait_for_replies(tag) {
            return false;
        }
        if matches!(self.phase, Phase::Skipping) || (self.session.is_aborted() && !self.try_leave_aborted(tag)) {
            self.take_message(length, raw);
            self.answer_without_server(raw);
            return true;
        }
        let is_dropped = self.session.replies().is_skipping();
        if self.phase.server().is_none() && !is_dropped && needs_server(tag, body_first) {
            self.request_server();
            return !self.phase.is_waiting();
        }
        // Reading the clock costs more than checking whether the time is needed.
        if self.phase.server().is_some() && !self.at.activity.is_running() {
            self.at.activity.on_sent(self.shard.now_s());
        }
        if self.session.lacks_settings() && self.is_blocked_by_settings(tag, raw) {
            return false;
        }
        self.take_message(length, raw);
        if let (Some(held), replies) = (self.phase.server_mut(), self.session.replies()) {
            if tag == b'H' && replies.is_in_group() {
                held.flushed_replies = replies.pending_count();
            }
            if replies.is_idle() {
                self.pool.replay.share_position(&mut held.server);
            }
        }
        self.on_client_message(raw);
        if let (b'S' | b'Q', false, Some(held)) = (tag, is_dropped, self.phase.server_mut()) {
            held.server.track_commit(self.session.commit_kind());
        }
        true
    }

    fn take_message(&mut self, length: usize, into: &mut BytesMut) {
        acquire_buffer(into);
        self.source.take_message(length, into);
    }

    fn on_client_message(&mut self, raw: &[u8]) {
        let message = match FromClient::read(raw[0], &raw[5..]) {
            Ok(message) => message,
            Err(wrong) => return self.disconnect("08P01", &wrong.to_string()),
        };
        if self.pool.mode.get() == PoolMode::Statement && self.refuse_transaction_block(&message) {
            return;
        }
        self.on_accepted(message, raw);
    }

    /// Handles a message that goes to the server, or was already sent there.
    fn on_accepted(&mut self, message: FromClient, raw: &[u8]) {
        match message {
            FromClient::Terminate => self.on_terminate(),
            FromClient::Parse(parse) if !parse.name.is_empty() => self.on_parse(&parse, raw),
            FromClient::Parse(parse) => self.on_unnamed_parse(&parse, raw),
            FromClient::Bind(bind) => self.on_bind(&bind, raw),
            FromClient::Describe(StatementOrPortal::Statement(name)) => {
                self.on_describe(name, &message, raw);
            }
            FromClient::Close(object) => self.on_close(object, &message, raw),
            FromClient::Sync if self.phase.server().is_none() => {
                self.answer_locally(&message, raw);
            }
            // Record the Flush: the client would wait for those replies at the next server too.
            FromClient::Flush if self.phase.server().is_some() && !self.session.replies().is_idle() => {
                self.track_in_session(&message, raw, Requester::Clients);
                self.send_flush();
            }
            FromClient::Flush => (),
            _ => {
                let replies = self.session.replies();
                if let (FromClient::Execute { portal, .. }, false) = (message, replies.is_skipping()) {
                    self.send_placeholder(portal);
                } else if let (FromClient::Query(sql), false) = (message, replies.is_skipping()) {
                    self.statements.on_query_sent(replies.is_in_group());
                    if let Some(id) = self.statement_to_deallocate(sql) {
                        return self.on_deallocate(id, &message, raw);
                    }
                }
                if self.track_in_session(&message, raw, Requester::Clients) == SendAction::Forward {
                    self.forward_sql(&message, raw);
                    if self.session.replies().is_in_group() && self.session.is_deallocating() {
                        // The later messages of its group wait for this reply.
                        self.send_flush();
                    }
                }
            }
        }
    }

    fn track_in_session(&mut self, message: &FromClient, raw: &[u8], whose: Requester) -> SendAction {
        let mut budget = self.shard.budget.borrow_mut();
        let sent = self.session.on_client_message(message, raw, whose, &mut budget);
        drop(budget);
        if self.session.listen_state().is_some() {
            self.track_listen(message);
        }
        if self.session.has_invalidations() {
            self.vacate_databases();
        }
        sent
    }

    fn send_to_server(&mut self, bytes: &[u8]) {
        if let Some(recorder) = replay::active_recorder(&mut self.phase) {
            recorder.on_sent(bytes, self.session.settings().shared_values());
        }
        if let Some(held) = self.phase.server_mut() {
            held.server.announce_client();
            held.server.was_flushed = false;
            let unsent = &mut held.server.unsent;
            if unsent.is_empty() {
                // Reserve room for the whole group, so the buffer does not grow with each message.
                unsent.reserve(bytes.len() + self.source.unread.len().min(WHOLE));
            }
            unsent.extend_from_slice(bytes);
        }
    }

    /// Sends a Flush, but never two in a row: they announce another client.
    fn send_flush(&mut self) {
        if self.phase.server().is_some_and(|held| !held.server.was_flushed) {
            self.send_to_server(FLUSH);
        }
        if let Some(held) = self.phase.server_mut() {
            held.server.was_flushed = true;
        }
    }

    /// Forwards a message. Rewrites a query that would make the server suppress its warnings.
    fn forward_sql(&mut self, message: &FromClient, raw: &[u8]) {
        let louder = match message {
            FromClient::Query(sql) => self.rewrite_to_keep_warnings(sql),
            _ => None,
        };
        let Some(sql) = louder else {
            return self.send_to_server(raw);
        };
        let mut bytes = Vec::new();
        FromClient::Query(&sql).write(&mut bytes);
        self.send_to_server(&bytes);
    }

    /// Sends a message of the proxy's own to the server, on behalf of the client.
    pub fn send_own_message(&mut self, message: &FromClient) {
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        if self.track_in_session(message, &[], Requester::Ours) == SendAction::Forward {
            self.send_to_server(&bytes);
            if let (FromClient::Query(_), Some(held)) = (message, self.phase.server_mut()) {
                // A simple query destroys the unnamed statement.
                held.has_unnamed = false;
            }
        }
    }

    /// Answers a message in the proxy, without sending it to the server.
    fn answer_locally(&mut self, message: &FromClient, raw: &[u8]) {
        if self.track_in_session(message, raw, Requester::Local) != SendAction::Answer {
            return;
        }
        let mut bytes = Vec::new();
        match message {
            FromClient::Parse(_) => FromServer::ParseComplete.write(&mut bytes),
            FromClient::Close(_) => FromServer::CloseComplete.write(&mut bytes),
            _ => FromServer::ReadyForQuery(self.session.replies().tx_status()).write(&mut bytes),
        }
        if matches!(message, FromClient::Parse(_) | FromClient::Close(_)) {
            self.session.on_parse_or_close_done();
            self.statements.on_parse_or_close_done(&self.shard);
        }
        self.to_client.extend_from_slice(&bytes);
    }

    // ------------------------------------------------------------------ the server

    /// Processes as much of the server's output as possible.
    pub fn process_server_output(&mut self) {
        let kept = self.hold_answer();
        let keeps_all = kept > 0 && self.phase.server().is_some_and(|held| held.server.unread.len() == kept);
        if keeps_all || self.end_round() {
            return;
        }
        let Some(held) = self.phase.server_mut() else {
            return;
        };
        let id = held.id;
        let owed = self.session.replies().pending_count();
        let unflushed = (held.flushed_replies > 0).then(|| owed.saturating_sub(held.flushed_replies));
        // Parse the messages in place, without copying them.
        let mut unread = std::mem::take(&mut held.server.unread);
        acquire_buffer(&mut self.to_client);
        self.to_client.reserve(unread.len());
        let taken = self.process_replies(id, &unread[..unread.len() - kept], unflushed);
        if let Some(held) = self.phase.server_mut().filter(|held| held.id == id) {
            let owed = self.session.replies().pending_count();
            held.flushed_replies = unflushed.map_or(0, |unflushed| owed.saturating_sub(unflushed));
            unread.advance(taken);
            held.server.unread = unread;
            if unflushed.is_some() && held.flushed_replies == 0 {
                self.process_server_output();
            }
        }
    }

    /// Returns the bytes consumed. The count is meaningless once the server is no longer ours.
    /// Stops when only `unflushed` replies are owed, because those may have to be held.
    fn process_replies(&mut self, id: ServerId, unread: &[u8], unflushed: Option<usize>) -> usize {
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let mut at = 0;
        while let Some(held) = self.phase.server_mut().filter(|held| held.id == id) {
            let rest = &unread[at..];
            if let Some((left, forward)) = held.passing {
                let length = left.min(rest.len());
                if length == 0 {
                    break;
                }
                if forward {
                    self.to_client.extend_from_slice(&rest[..length]);
                }
                if let Some(recorder) = &mut held.server.recorder {
                    recorder.recording.on_received(&rest[..length]);
                }
                at += length;
                held.passing = (left > length).then_some((left - length, forward));
                continue;
            }
            if unflushed.is_some_and(|left| self.session.replies().pending_count() <= left) {
                break;
            }
            let frame = match rules.peek_header(rest) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(wrong) => {
                    self.on_protocol_error(&wrong.to_string());
                    break;
                }
            };
            if rest.len() >= frame.len {
                if matches!(frame.tag, b't' | b'T' | b'n') && self.session.replies().is_describing() {
                    self.on_description(frame.tag, &rest[HEADER..frame.len]);
                }
                if frame.tag == b'Z' && self.subscriber.is_some() && self.try_hold_for_notify(rest) {
                    break;
                }
                let length = match frame.tag {
                    b'D' => whole_rows_len(rules, rest, frame.len),
                    _ => frame.len,
                };
                at += length;
                if let Some(recorder) = replay::active_recorder(&mut self.phase) {
                    recorder.recording.on_received(&rest[..length]);
                }
                match self.session.on_passthrough(frame.tag) {
                    Some(true) if self.unconfirmed_state() != UnconfirmedCommit::Told => {
                        self.to_client.extend_from_slice(&rest[..length]);
                    }
                    Some(false) if frame.tag == b'D' => {
                        self.on_own_query_row(&rest[HEADER..frame.len]);
                    }
                    Some(_) => (),
                    None => self.on_reply(&rest[..length], frame),
                }
            } else if let (true, Some(long)) = (frame.len > WHOLE, placeholder_message(frame.tag)) {
                self.on_long_reply(&long, frame.len);
            } else if frame.len > WHOLE && self.shard.is_short_of_memory() {
                self.on_protocol_error("no memory for the rest of a message (memory_mb)");
                break;
            } else {
                break;
            }
        }
        at
    }

    /// Handles one message, or a run of rows that starts with `frame`. All rows are treated alike.
    fn on_reply(&mut self, bytes: &[u8], frame: Frame) {
        let message = match FromServer::read(frame.tag, &bytes[HEADER..frame.len]) {
            Ok(message) => message,
            Err(wrong) => return self.on_protocol_error(&wrong.to_string()),
        };
        match &message {
            FromServer::Error(report) if report.is_fatal() => {
                return self.on_fatal_error(report);
            }
            // This concerns only the server. The client stays, and gets its statement's outcome.
            FromServer::Notice(report) if report.is_immediate_shutdown() => return self.phase.mark_server_exiting(),
            FromServer::Notice(report) if report.is_unconfirmed_commit() => {
                self.set_unconfirmed(UnconfirmedCommit::Noted);
            }
            FromServer::Notification { channel, .. } if !self.forwards_own_notification(channel) => return,
            FromServer::ParameterStatus { name, .. } if self.is_rerun_setting(name) => return,
            FromServer::ParameterStatus { name, value } => {
                if let Some(held) = self.phase.server_mut() {
                    if held.server.take_report(name, value) {
                        return;
                    }
                    held.server.on_parameter_status(name, value);
                    held.server.reported = self.pool.variants.intern(&held.server.reported);
                    if *name == b"in_hot_standby" && *value == b"on" {
                        let (pool, id) = (Rc::clone(&self.pool), held.id);
                        pool.on_found_in_recovery(&self.shard, id);
                    }
                }
                if self.phase.is_in_setup() {
                    // The client gets the parameters once they all match its own settings.
                    return;
                }
            }
            _ => (),
        }
        if let FromServer::Error(report) = &message {
            if let Some(error) = self.session.take_refusal() {
                let len = error.len();
                return self.on_reply(&error, Frame { len, ..frame });
            }
            self.note_library_error(report);
            if self.has_rerun_written(report) {
                return self.lose_server(true, Session::on_rerun_wrote);
            }
            if self.is_refused_by_standby(report) {
                return self.on_write_refused();
            }
            if is_stale_plan(report) && self.on_stale_plan() {
                return;
            }
        }
        let heard = self.session.on_reply(&message, &mut self.shard.budget.borrow_mut());
        let Ok(heard) = heard else {
            return self.on_protocol_error("unexpected reply");
        };
        let is_settling = self.phase.is_in_setup() && !self.session.is_checking_pins();
        if let (FromServer::Error(report), false, true) = (&message, heard.reply.forward, is_settling) {
            // The server rejects the client's settings, so it must not run its statements.
            return self.on_settings_refused(report);
        }
        if heard.reply.forward && !self.is_muted_notice(&message) {
            if self.subscriber.is_some() && message == FromServer::ReadyForQuery(TxStatus::Idle) {
                self.flush_notifications();
            }
            self.forward_reply(&message, bytes);
            if let FromServer::ReadyForQuery(status) = message {
                self.on_client_ready(status);
            }
        }
        self.on_steps_done(&heard.reply);
        let is_answered = matches!(heard.reply.done, Some(RequestKind::Query | RequestKind::Sync));
        if self.phase.is_in_setup() && is_answered && self.session.replies().pending_ready_count() == 0 {
            self.on_setup_done();
        }
        match heard.deallocated {
            Some(Deallocated::One(name)) => self.on_deallocated(&name),
            Some(Deallocated::All) => {
                self.statements.close_all(&self.shard);
                if let Some(held) = self.phase.server_mut() {
                    held.server.prepared.clear();
                    held.has_unnamed = false;
                }
            }
            None => (),
        }
    }

    /// Whether this is a notice that the client turned off, but the proxy made the server send.
    fn is_muted_notice(&self, message: &FromServer) -> bool {
        let FromServer::Notice(report) = message else {
            return false;
        };
        let by_default = report.field(b'V') == Some(b"WARNING")
            && (self.phase.server()).is_some_and(|held| held.server.is_muted_by_default);
        // An INFO is output that the client asked for, and can't be turned off.
        report.field(b'V') != Some(b"INFO") && self.lacks_library() && self.session.mutes_warnings(by_default)
    }

    /// The server violated the protocol: treat it as lost.
    fn on_protocol_error(&mut self, wrong: &str) {
        let node = self.phase.server().and_then(|held| self.pool.node_of(held.id));
        tracing::error!(?node, "dropping a server connection: {wrong}");
        self.on_server_gone(true);
    }
}

/// The total length of the complete rows at the start of `bytes`. `first`: the first row's length.
fn whole_rows_len(rules: FrameRules, bytes: &[u8], first: usize) -> usize {
    let mut end = first;
    while let Ok(Some(frame)) = rules.peek_header(&bytes[end..]) {
        if frame.tag != b'D' || bytes.len() - end < frame.len {
            break;
        }
        end += frame.len;
    }
    end
}
