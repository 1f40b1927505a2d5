//! The fast path: forwards a whole request, and its whole answer, without handling each message
//! (see `wire::round`).
//!
//! The session records single messages only for the cases in which something goes wrong: the server
//! is lost, a statement fails, or the client pipelines more. Usually none of that happens, and the
//! session stays as it was, or advances by one statement. So a round's messages are recorded only
//! if something other than its answer arrives.
//!
//! Rule: on ANY other event, call `leave_fast_path` first. After it, the state is as if the round
//! had been handled message by message. So this module never decides what a lost server or an error
//! means.

use std::io::ErrorKind;

use bytes::{Buf, BytesMut};
use flightmode_pooler::replay::receipt::WalReport;
use flightmode_pooler::session::FastRequest;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer, split_messages};
use flightmode_wire::round::{RequestForm, RoundRequest, find_command_tag, rename_statement};
use flightmode_wire::server::TxStatus;

use crate::config::PoolMode;
use crate::net::buffers::{acquire_buffer, release_buffer};
use crate::net::stream::{read_now, try_read_some, write_now};
use crate::relay::{AccessMode, HeldServer, Phase, Relay, ServerWork, WakeReason, replay};

/// A request that was sent to the server, or is about to be, and that the session has not recorded.
pub struct PendingRound {
    /// The request's bytes.
    said: BytesMut,
    way: RequestForm,
    plain: FastRequest,
}

impl Relay {
    /// Tries the most likely cause of a wake-up first: the answer to the round, or the next
    /// request.
    pub(in crate::relay) fn try_fast_read(&mut self) -> Option<WakeReason> {
        let is_calm =
            self.to_client.is_empty() && self.source.is_empty() && self.events.is_empty() && self.subscriber.is_none();
        if !is_calm {
            return None;
        }
        let held = match &mut self.phase {
            Phase::Serving(held) => held,
            Phase::Ending(_) => return None,
            _ => return self.try_read_client(),
        };
        match held.work {
            // Read the server first. If it has closed meanwhile, a COMMIT sent to it would get an
            // unknown outcome needlessly.
            ServerWork::Open if held.is_drained() && self.session.replies().is_idle() => {
                let server = &mut *held.server;
                match read_now(&mut server.stream, &mut server.unread) {
                    Err(wrong) if wrong.kind() == ErrorKind::WouldBlock => self.try_read_client(),
                    Ok(0) | Err(_) => Some(WakeReason::ServerGone),
                    Ok(_) => Some(WakeReason::FromServer),
                }
            }
            ServerWork::Round(_) if held.server.unsent.is_empty() => {
                let server = &mut *held.server;
                match try_read_some(&server.stream, &mut server.unread)? {
                    0 => Some(WakeReason::ServerGone),
                    _ => Some(WakeReason::FromServer),
                }
            }
            _ => None,
        }
    }

    fn try_read_client(&mut self) -> Option<WakeReason> {
        match try_read_some(&self.stream, &mut self.source.unread)? {
            0 => Some(WakeReason::ClientGone),
            length => {
                self.pool.counts.on_received(length);
                Some(WakeReason::FromClient)
            }
        }
    }

    /// Sends the client's input on the fast path, if it qualifies. Returns whether it did.
    pub(super) fn begin_round(&mut self) -> bool {
        let is_at_rest = self.allows_fast_path()
            && self.has_buffer_room(self.buffer_limit())
            && self.subscriber.is_none()
            && self.farewell.is_none()
            && self.session.allows_fast_path();
        if !is_at_rest {
            return false;
        }
        let Some(asked) = self.source.as_round() else {
            return false;
        };
        let reading = self.session.lexer_settings();
        let Some(plain) = self.classify_request(&asked) else {
            return false;
        };
        if self.phase.server().is_none() {
            self.request_server();
        }
        let is_to_go = !self.phase.is_in_setup() && self.session.lexer_settings() == reading;
        if !is_to_go || !self.send_round(&asked, &plain) {
            return false;
        }
        if let Some(held) = self.phase.server_mut() {
            held.work = ServerWork::Round(PendingRound {
                said: std::mem::take(&mut self.source.unread),
                way: asked.way,
                plain,
            });
        }
        self.at.activity.on_sent(self.shard.now_s());
        true
    }

    fn allows_fast_path(&self) -> bool {
        match &self.phase {
            Phase::Idle => true,
            Phase::Serving(held) => {
                matches!(held.work, ServerWork::Open) && held.right == AccessMode::Writes && held.is_drained()
            }
            _ => false,
        }
    }

    /// Classifies the request. `None` if the session must see its messages.
    fn classify_request(&self, asked: &RoundRequest) -> Option<FastRequest> {
        let words = self.source.unread.get(asked.words.clone())?;
        let plain = match asked.way {
            RequestForm::Query => self.session.classify_fast(words, true),
            RequestForm::Unnamed(_) => self.session.classify_fast(words, false),
            RequestForm::Named => self.session.classify_fast_prepared(words),
        };
        // With statement pooling, BEGIN must take the slow path, which refuses it.
        plain.filter(|plain| plain.after == TxStatus::Idle || self.pool.mode.get() != PoolMode::Statement)
    }

    /// Sends the request. Returns false if there is no server, or it lacks the prepared statement.
    fn send_round(&mut self, asked: &RoundRequest, plain: &FastRequest) -> bool {
        let Some(held) = self.phase.server_mut() else {
            return false;
        };
        let (server, said) = (&mut *held.server, &self.source.unread[..]);
        if asked.way != RequestForm::Named {
            held.has_unnamed &= asked.way != RequestForm::Query;
            let said = std::mem::take(&mut self.source.unread);
            replay::send_round(self, &said, plain);
            self.source.unread = said;
            return true;
        }
        let id = self.statements.find(&said[asked.words.clone()]);
        let Some(id) = id.filter(|id| server.prepared.contains(*id)) else {
            return false;
        };
        let name = server.prepared.prepare(id).name;
        self.pool.counts.on_bind();
        let (front, rest) = rename_statement(said, &asked.words, name.as_bytes());
        let mut bytes = BytesMut::new();
        acquire_buffer(&mut bytes);
        for part in [&front, name.as_bytes(), rest] {
            bytes.extend_from_slice(part);
        }
        replay::send_round(self, &bytes, plain);
        bytes.clear();
        release_buffer(&mut bytes);
        true
    }

    /// Forwards the server's output if it is the complete, expected answer. Otherwise returns
    /// false, and the messages must be handled one by one.
    pub(super) fn end_round(&mut self) -> bool {
        let Some(held) = self.phase.server_mut() else {
            return false;
        };
        let ServerWork::Round(round) = &held.work else {
            return false;
        };
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let unread = &mut held.server.unread;
        let has_sent = held.server.unsent.is_empty();
        let report = WalReport::find_before_ready(unread);
        let between = report.map_or(0, |_| WalReport::LENGTH);
        let tag = has_sent.then(|| find_command_tag(rules, unread, between, round.way, round.plain.after));
        let Some(tag) = tag.flatten() else {
            self.leave_fast_path();
            return false;
        };
        let mut budget = self.shard.budget.borrow_mut();
        self.session
            .on_round_done(&round.plain, round.way, &round.said, tag, &mut budget);
        drop(budget);
        if let (Some(report), Some(library)) = (report, &mut held.server.library) {
            library.wal = report;
            let ready = unread.len() - HEADER - 1;
            unread.copy_within(ready.., ready - between);
            unread.truncate(unread.len() - between);
        }
        if let Some(recorder) = &mut held.server.recorder {
            recorder.recording.on_received(unread);
        }
        if self.to_client.is_empty() {
            let sent = write_now(&self.stream, unread);
            self.pool.counts.on_sent(sent);
            if sent < unread.len() {
                unread.advance(sent);
                std::mem::swap(&mut self.to_client, unread);
            }
        } else {
            self.to_client.extend_from_slice(unread);
        }
        unread.clear();
        release_buffer(unread);
        self.on_round_answered();
        true
    }

    fn on_round_answered(&mut self) {
        let Some(mut round) = self.phase.take_round() else {
            return;
        };
        match round.way {
            RequestForm::Query => self.statements.set_unnamed(None),
            RequestForm::Unnamed(parse) => {
                self.statements.set_unnamed(Some(&round.said[..parse]));
                self.statements.on_unnamed_bound();
                if let Some(held) = self.phase.server_mut() {
                    held.has_unnamed = true;
                }
            }
            RequestForm::Named => (),
        }
        round.said.clear();
        release_buffer(&mut round.said);
        self.reset_retries();
        self.on_client_ready(round.plain.after);
    }

    /// Leaves the fast path: records the round's messages in the session.
    pub fn leave_fast_path(&mut self) {
        let Some(PendingRound { mut said, .. }) = self.phase.take_round() else {
            return;
        };
        let unsent = |held: &HeldServer| held.server.unsent.len();
        let left = self.phase.server().map_or(0, unsent);
        let recorder = (self.phase.server_mut()).and_then(|held| held.server.recorder.take());
        for raw in split_messages(Peer::Client, &said) {
            // Skip the check of statement pooling, because the server already has these messages.
            if let Ok(message) = FromClient::read(raw[0], &raw[HEADER..]) {
                self.on_accepted(message, raw);
            }
        }
        // Recording has queued the messages again. Drop those copies.
        if let Some(held) = self.phase.server_mut() {
            held.server.unsent.truncate(left);
            held.server.recorder = recorder;
        }
        said.clear();
        release_buffer(&mut said);
    }
}
