//! The fast path: forwards a whole request, and its whole answer, without handling each message
//! (see `wire::round`).
//!
//! The session records single messages only for the cases in which something goes wrong: the server
//! is lost, a statement fails, or the client pipelines more. Usually none of that happens, and the
//! session stays as it was, or advances by one statement. So a round's messages are recorded only
//! if something other than its answer arrives.
//!
//! Rule: on ANY other event, call `catch_up` first. After it, the state is as if the round had been
//! handled message by message. So this module never decides what a lost server or an error means.

use std::io::ErrorKind;

use bytes::{Buf, BytesMut};
use flightmode_pooler::session::Plain;
use flightmode_pooler::transaction::Effect;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{Rules, Stage, Talker, HEADER};
use flightmode_wire::round::{renamed, tag_of, Asked, Way};
use flightmode_wire::server::TxStatus;

use crate::config::PoolMode;
use crate::net::buffers::{lend, release};
use crate::net::stream::{hear, read_now, write_now};
use crate::relay::{replay, Held, Phase, Relay, Right, Woken, Work};

/// A request that was sent to the server, or is about to be, and that the session has not recorded.
pub struct Round {
    /// The request's bytes.
    said: BytesMut,
    way: Way,
    plain: Plain,
}

impl Relay {
    /// Tries the most likely cause of a wake-up first: the answer to the round, or the next
    /// request.
    pub(in crate::relay) fn hears_round(&mut self) -> Option<Woken> {
        let is_calm = self.to_client.is_empty()
            && self.source.is_empty()
            && self.events.is_empty()
            && self.hearing.is_none();
        if !is_calm {
            return None;
        }
        let held = match &mut self.phase {
            Phase::Serving(held) => held,
            Phase::Ending(_) => return None,
            _ => return self.hears_client(),
        };
        match held.work {
            // Read the server first. If it has closed meanwhile, a COMMIT sent to it would get an
            // unknown outcome needlessly.
            Work::Open if held.is_quiet() && self.session.flow().is_at_rest() => {
                let server = &mut *held.server;
                match read_now(&mut server.stream, &mut server.unread) {
                    Err(wrong) if wrong.kind() == ErrorKind::WouldBlock => self.hears_client(),
                    Ok(0) | Err(_) => Some(Woken::ServerGone),
                    Ok(_) => Some(Woken::FromServer),
                }
            }
            Work::Round(_) if held.server.unsent.is_empty() => {
                let server = &mut *held.server;
                match hear(&server.stream, &mut server.unread)? {
                    0 => Some(Woken::ServerGone),
                    _ => Some(Woken::FromServer),
                }
            }
            _ => None,
        }
    }

    fn hears_client(&mut self) -> Option<Woken> {
        match hear(&self.stream, &mut self.source.unread)? {
            0 => Some(Woken::ClientGone),
            length => {
                self.pool.counts.on_received(length);
                Some(Woken::FromClient)
            }
        }
    }

    /// Sends the client's input on the fast path, if it qualifies. Returns whether it did.
    pub(super) fn begin_round(&mut self) -> bool {
        let is_at_rest = self.takes_round()
            && self.has_room(self.limit())
            && self.hearing.is_none()
            && self.farewell.is_none()
            && self.session.is_at_rest();
        if !is_at_rest {
            return false;
        }
        let Some(asked) = self.source.round() else {
            return false;
        };
        let reading = self.session.reading();
        let Some(plain) = self.plain(&asked) else {
            return false;
        };
        if self.phase.held().is_none() {
            self.get_server_for(Some(plain.text.asks_value));
        }
        let is_to_go = !self.phase.is_settling() && self.session.reading() == reading;
        if !is_to_go || !self.send_round(&asked, &plain) {
            return false;
        }
        if let Some(held) = self.phase.held_mut() {
            held.work = Work::Round(Round {
                said: std::mem::take(&mut self.source.unread),
                way: asked.way,
                plain,
            });
        }
        self.at.pace.on_sent(self.hub.now_s());
        true
    }

    fn takes_round(&self) -> bool {
        match &self.phase {
            Phase::Idle => true,
            Phase::Serving(held) => {
                matches!(held.work, Work::Open) && held.right == Right::Writes && held.is_quiet()
            }
            _ => false,
        }
    }

    /// Classifies the request. `None` if the session must see its messages.
    fn plain(&self, asked: &Asked) -> Option<Plain> {
        let words = self.source.unread.get(asked.words.clone())?;
        let plain = match asked.way {
            Way::Query => self.session.plain(words, true),
            Way::Unnamed(_) => self.session.plain(words, false),
            Way::Named => self.session.plain_prepared(words),
        };
        // With statement pooling, BEGIN must take the slow path, which refuses it.
        plain.filter(|plain| {
            (plain.after == TxStatus::Idle || self.pool.mode.get() != PoolMode::Statement)
                && !self.may_need_epilogue(&plain.text)
        })
    }

    /// Sends the request. Returns false if there is no server, or it lacks the prepared statement.
    fn send_round(&mut self, asked: &Asked, plain: &Plain) -> bool {
        let Some(held) = self.phase.held_mut() else {
            return false;
        };
        let (server, said) = (&mut *held.server, &self.source.unread[..]);
        if asked.way != Way::Named {
            held.has_unnamed &= asked.way != Way::Query;
            let said = std::mem::take(&mut self.source.unread);
            replay::send_round(self, &said, plain);
            self.source.unread = said;
            return true;
        }
        let id = self.statements.find(&said[asked.words.clone()]);
        let Some(id) = id.filter(|id| server.prepared.has(*id)) else {
            return false;
        };
        let name = server.prepared.prepare(id).name;
        self.pool.counts.on_bind();
        let (front, rest) = renamed(said, &asked.words, name.as_bytes());
        let mut bytes = BytesMut::new();
        lend(&mut bytes);
        for part in [&front, name.as_bytes(), rest] {
            bytes.extend_from_slice(part);
        }
        replay::send_round(self, &bytes, plain);
        bytes.clear();
        release(&mut bytes);
        true
    }

    /// Forwards the server's output if it is the complete, expected answer. Otherwise returns
    /// false, and the messages must be handled one by one.
    pub(super) fn end_round(&mut self) -> bool {
        let may_commit = |held: &Held| match &held.work {
            Work::Round(Round { plain, .. }) => {
                let is_alone = self.session.flow().status() == TxStatus::Idle;
                let writes = !is_alone || plain.text.effect() == Effect::MayWrite;
                plain.after == TxStatus::Idle && writes && !held.server.is_standby
            }
            _ => false,
        };
        if self.phase.held().is_some_and(may_commit) && self.needs_look() {
            self.catch_up();
        }
        let Some(held) = self.phase.held_mut() else {
            return false;
        };
        let Work::Round(round) = &held.work else {
            return false;
        };
        let rules = Rules::new(Talker::Server, Stage::Session);
        let unread = &mut held.server.unread;
        let has_sent = held.server.unsent.is_empty();
        let tag = has_sent.then(|| tag_of(rules, unread, round.way, round.plain.after));
        let Some(tag) = tag.flatten() else {
            self.catch_up();
            return false;
        };
        let mut ledger = self.hub.ledger.borrow_mut();
        self.session
            .on_round(&round.plain, round.way, &round.said, tag, &mut ledger);
        drop(ledger);
        if let Some(recorder) = &mut held.server.recorder {
            recorder.on_seen(unread);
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
        release(unread);
        self.on_answered();
        true
    }

    fn on_answered(&mut self) {
        let Some(mut round) = self.phase.take_round() else {
            return;
        };
        match round.way {
            Way::Query => self.statements.set_unnamed(None),
            Way::Unnamed(parse) => {
                self.statements.set_unnamed(Some(&round.said[..parse]));
                self.statements.on_unnamed_bound();
                if let Some(held) = self.phase.held_mut() {
                    held.has_unnamed = true;
                }
            }
            Way::Named => (),
        }
        round.said.clear();
        release(&mut round.said);
        self.on_told();
        self.on_client_ready(round.plain.after);
    }

    /// Leaves the fast path: records the round's messages in the session.
    pub fn catch_up(&mut self) {
        let Some(Round { mut said, .. }) = self.phase.take_round() else {
            return;
        };
        let unsent = |held: &Held| held.server.unsent.len();
        let left = self.phase.held().map_or(0, unsent);
        let recorder = (self.phase.held_mut()).and_then(|held| held.server.recorder.take());
        let rules = Rules::new(Talker::Client, Stage::Session);
        while let Ok(Some(frame)) = rules.peek(&said) {
            // Skip the check of statement pooling, because the server already has these messages.
            if let Ok(message) = FromClient::read(frame.tag, &said[HEADER..frame.len]) {
                self.on_accepted(message, &said[..frame.len]);
            }
            said.advance(frame.len);
        }
        // Recording has queued the messages again. Drop those copies.
        if let Some(held) = self.phase.held_mut() {
            held.server.unsent.truncate(left);
            held.server.recorder = recorder;
        }
        release(&mut said);
        self.note_request();
    }
}
