//! A round (see `wire::round`) goes to the server, and its answer to the client, in one piece.
//!
//! Intuition: what a client says is noted message by message, for the moment in which something
//! goes wrong: its server is lost, a statement fails, more is sent ahead.  Mostly nothing does, and
//! the session is what it was before, or one statement further in its transaction.  So a round is
//! noted only when something else happens than its answer.
//!
//! Rule: WHATEVER ELSE HAPPENS, `catch_up` comes first.  From there on everything is as if the round
//! had been taken message by message, when it came.  So nothing is decided here that is decided
//! elsewhere: neither what a loss means nor what an error drops.

use std::io::ErrorKind;

use bytes::{Buf, BytesMut};
use flightmode_pooler::session::Plain;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{Rules, Stage, Talker, HEADER};
use flightmode_wire::round::{renamed, tag_of, Asked, Way};
use flightmode_wire::server::TxStatus;

use crate::config::PoolMode;
use crate::net::buffers::{lend, release};
use crate::net::stream::{hear, read_now, write_now};
use crate::relay::{Held, Phase, Relay, Right, Woken, Work};

/// One that its server has, or is about to get, and of which the session has not heard.
pub struct Round {
    /// All of it.
    said: BytesMut,
    way: Way,
    plain: Plain,
}

impl Relay {
    /// What a client is woken by mostly, if that is it: the answer to its round, or the next one.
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
            // It has answered, and waits for more.  A COMMIT that goes to one that has ended meanwhile
            // would be in doubt, and is not: so that one is heard first.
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

    /// If what the client has sent is a round, and its answer tells all that it changes, it is on its way.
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
        if !is_to_go || !self.send_round(&asked) {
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

    /// What it asks for, if the session need not hear of it yet.
    fn plain(&self, asked: &Asked) -> Option<Plain> {
        let words = self.source.unread.get(asked.words.clone())?;
        let plain = match asked.way {
            Way::Query => self.session.plain(words, true),
            Way::Unnamed(_) => self.session.plain(words, false),
            Way::Named => self.session.plain_prepared(words),
        };
        // With statement pooling there are no transactions, and whoever begins one hears of that.
        plain.filter(|plain| {
            plain.after == TxStatus::Idle || self.pool.mode.get() != PoolMode::Statement
        })
    }

    /// What the client has said is its server's, if there is one that knows its statement.
    fn send_round(&mut self, asked: &Asked) -> bool {
        let Some(held) = self.phase.held_mut() else {
            return false;
        };
        let (server, said) = (&mut *held.server, &self.source.unread[..]);
        if asked.way != Way::Named {
            server.send(said);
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
        server.send(&bytes);
        bytes.clear();
        release(&mut bytes);
        true
    }

    /// Whether what the server has sent was the whole answer, and is the client's now.  If not, it is
    /// to be looked at message by message.
    pub(super) fn end_round(&mut self) -> bool {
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

    /// Something else happens than the answer: from here on the session knows of the round.
    pub fn catch_up(&mut self) {
        let Some(Round { mut said, .. }) = self.phase.take_round() else {
            return;
        };
        let unsent = |held: &Held| held.server.unsent.len();
        let left = self.phase.held().map_or(0, unsent);
        let rules = Rules::new(Talker::Client, Stage::Session);
        while let Ok(Some(frame)) = rules.peek(&said) {
            // What has gone to the server is not refused any more (statement pooling).
            if let Ok(message) = FromClient::read(frame.tag, &said[HEADER..frame.len]) {
                self.on_accepted(message, &said[..frame.len]);
            }
            said.advance(frame.len);
        }
        // It was sent, or is about to be, once.
        if let Some(held) = self.phase.held_mut() {
            held.server.unsent.truncate(left);
        }
        release(&mut said);
    }
}
