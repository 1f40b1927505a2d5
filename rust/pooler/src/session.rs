//! A client: what it has, what binds it to its server, and what it is told when that is lost.
//!
//! Intuition: `flow` counts replies, `guc` keeps settings, `unit` what is at stake.  Here they
//! hear of every message, and agree on the two questions that matter: may the server serve
//! another client now, and what does the loss of the server mean to this one.
//!
//! Rules
//! - a setting counts from its `CommandComplete`; an error in an implicit transaction takes back
//!   what was set before it in the same;
//! - a pin counts from the moment its statement is sent, and is gone when what undoes it is
//!   committed: DISCARD TEMP and UNLISTEN come back with a ROLLBACK;
//! - a client whose pins named something that only the lost server had (a lock, a temporary
//!   table) is the one client that must notice at once: it would go on believing that it has it.

mod bound_set_config;
mod client_messages;
mod command_complete;
mod errors;
mod fast_path;
mod listen;
mod lost_read;
mod message_kinds;
mod name_map;
mod pins;
mod recheck_pins;
mod reset_settings;
mod server_lost;
mod takeover;
mod wait_timeout;

use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use flightmode_wire::client::{FromClient, Object};
use flightmode_wire::server::{FromServer, TxStatus};

use crate::aborted_transaction::{says_more, Aftermath};
use crate::guc::{Reported, Settings, Values};
use crate::invalidation::{Touch, Touched};
use crate::listen_client::Listening;
use crate::notices::{is_deaf, with_warnings};
use crate::pending_replies::{Flow, Reply, Sent, Step, Unasked, Whose};
use crate::statement::{Pin, Said, Statement};
use crate::statement_cache::{prepared, queried, Text};
use crate::transaction::{Effect, Ledger, Unit};

/// When a client gives its server back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// After each transaction.
    Transaction,
    /// When it leaves.
    Session,
}

/// What a reply means beyond itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heard {
    pub reply: Reply,
    /// The client's names of statements that are gone.
    pub deallocated: Option<Deallocated>,
}

use client_messages::Reading;
pub use fast_path::Plain;
use message_kinds::{names, step_of, tag_of};
use name_map::Named;
use pins::Pins;
pub use takeover::Carried;
pub use wait_timeout::Waits;

/// Which names a DEALLOCATE or DISCARD has taken away.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Deallocated {
    One(Vec<u8>),
    All,
}

/// What the loss of a server means to its client.
#[derive(Debug, PartialEq, Eq)]
pub enum Lost {
    /// Nothing: it gets another server when it needs one.
    Nothing,
    /// Take these messages again, as if the client had just sent them, when there is a server.
    RunAgain(Vec<Bytes>),
    /// The same, at a server that writes nothing: they may have been carried out, and are reads as
    /// far as their text says.
    ReadAgain(Vec<Bytes>),
    /// Send this to the client.  It may be nothing: then the next statement hears of it.
    Tell(Vec<u8>),
    /// Send this and close: what the session had is gone.
    End(Vec<u8>),
}

/// What was sent and is not answered yet.
#[derive(Debug)]
struct Running {
    /// As what it was sent.
    step: Step,
    text: Rc<Text>,
    /// As many of its statements are done.
    done: usize,
    /// Which pins are there since it was sent.
    pins: Pins,
}

impl Running {
    /// Those that are not done.
    fn left(&self) -> &[Statement] {
        self.text.statements.get(self.done..).unwrap_or_default()
    }

    /// The next one is done.
    fn pop(&mut self) -> Option<&Statement> {
        self.done += 1;
        self.text.statements.get(self.done - 1)
    }
}

/// A name that is about to mean something, or nothing any more: an error before its turn drops
/// it, and the name goes on as if nobody had said anything.
#[derive(Debug)]
enum Naming {
    Parse(Box<[u8]>, Rc<Text>),
    Close(Box<[u8]>),
    /// A portal is closed when that is sent, as it is bound when that is sent; it has a turn all
    /// the same.
    OfPortal,
}

/// See the module.
#[derive(Debug)]
pub struct Session {
    mode: Mode,
    flow: Flow,
    settings: Settings,
    reported: Rc<Values>,
    /// How texts are to be read, by what is in `reported`.
    reading: Reading,
    told: Reported,
    pins: Pins,
    /// Those that are gone when the transaction is committed.
    unpinned: Pins,
    /// Those that may be gone (see `doubted`), and those that the server is asked about.
    doubted: Pins,
    asked: Pins,
    unit: Unit,
    /// By the client's names; a Parse or Close that is not answered yet waits at the side.
    statements: Named<Rc<Text>>,
    naming: VecDeque<Naming>,
    portals: Named<Rc<Text>>,
    /// Each Query and Execute that is not answered yet.
    running: VecDeque<Running>,
    failed: bool,
    /// Whether a transaction is open since a BEGIN or its end that is done, until `ReadyForQuery`
    /// says so.
    opened: Option<bool>,
    /// Whether the last thing that is done has ended its transaction: all but `ReadyForQuery` is said.
    has_ended: bool,
    /// Whether what no server could take has begun a transaction (see `unserved`).
    begins_unserved: bool,
    /// In a box: few are in one, and each that is not would have room for it.
    aftermath: Option<Box<Aftermath>>,
    /// Of a client that listens, and not at its own server.
    listening: Option<Box<Listening>>,
    /// What it has done to the sessions of others.
    touched: Option<Box<Touched>>,
}

impl Session {
    /// A client that has just logged in, with the settings of its start-up packet.
    pub fn new(mode: Mode, start: impl Into<Rc<Values>>) -> Self {
        Self {
            mode,
            flow: Flow::new(),
            settings: Settings::new(start),
            reported: Rc::default(),
            reading: Reading::default(),
            told: Reported::default(),
            pins: Pins::default(),
            unpinned: Pins::default(),
            doubted: Pins::default(),
            asked: Pins::default(),
            unit: Unit::new(),
            statements: Named::default(),
            naming: VecDeque::new(),
            portals: Named::default(),
            running: VecDeque::new(),
            failed: false,
            opened: None,
            has_ended: false,
            begins_unserved: false,
            aftermath: None,
            listening: None,
            touched: None,
        }
    }

    /// What others have to know of, since this was last asked.
    pub fn take_touched(&mut self) -> Option<Box<Touched>> {
        self.touched.take()
    }

    /// Of that, the databases that nobody may be connected to.
    pub fn take_databases(&mut self) -> Vec<Vec<u8>> {
        let touched = self.touched.as_mut();
        touched.map_or_else(Vec::new, |touched| std::mem::take(&mut touched.databases))
    }

    pub fn has_touched(&self) -> bool {
        self.touched.is_some()
    }

    /// Whether the server may go to another client.
    pub fn may_release(&self) -> bool {
        self.mode == Mode::Transaction && self.pins.is_empty() && self.flow.is_free()
    }

    /// Why a client that is in no transaction keeps its server.
    pub fn pins(&self) -> impl Iterator<Item = Pin> + '_ {
        self.pins.iter()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The statements that were sent and are not done, in their order.
    fn left(&self) -> impl Iterator<Item = &Statement> {
        self.running.iter().flat_map(Running::left)
    }

    /// What a text that is sent now will mean to the server (see [`Settings::meaning`]); `None`: it
    /// can't be told, since a setting is under way or was changed in a way that can't be followed.
    pub fn meaning(&self) -> Option<Vec<u8>> {
        let is_unknown = |pin| matches!(pin, Pin::Setting | Pin::Unreadable);
        let mut left = self.left();
        let is_touched = self.settings.is_touched();
        let changes = left.any(|statement| match statement.said {
            Said::Set { .. }
            | Said::SetLocal { .. }
            | Said::Sets(_)
            | Said::SetBound(_)
            | Said::SetLocalUnseen
            | Said::ResetAll
            | Said::DiscardAll => true,
            Said::Commit | Said::Rollback | Said::PrepareTransaction | Said::RollbackTo(_) => {
                is_touched
            }
            _ => false,
        });
        let is_away = self.settings.has_strays() || self.settings.has_unseen();
        let is_known = !changes && !is_away && !self.pins.iter().any(is_unknown);
        is_known.then(|| self.settings.meaning())
    }

    pub fn flow(&self) -> &Flow {
        &self.flow
    }

    /// What the server gets instead of this text, if that would make it keep its warnings.
    pub fn with_warnings(&self, sql: &[u8]) -> Option<Vec<u8>> {
        let louder = with_warnings(sql, self.reading.standard_strings)?;
        self.reading.reads(sql).then_some(louder)
    }

    /// Whether the client wants no notices at all, not even warnings.
    pub fn is_deaf(&self) -> bool {
        let level = self.settings.holding(b"client_min_messages");
        level.is_some_and(is_deaf)
    }

    /// The end of its login: servers report this, and what the client is told of them is `told`,
    /// for it came with settings of its own (`started`).
    pub fn on_login(
        &mut self,
        reported: &Rc<Values>,
        told: &Rc<Values>,
    ) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.reported = Rc::clone(reported);
        self.reading = Reading::of(reported);
        self.told.news_from(told)
    }

    /// A server is the client's now; `reported` are its `ParameterStatus`.  What the client has to
    /// be told of them.
    pub fn on_server(&mut self, reported: &Rc<Values>) -> Vec<(Vec<u8>, Vec<u8>)> {
        if Rc::ptr_eq(&self.reported, reported) {
            // The client has heard of all of it, from a server like this one.
            return Vec::new();
        }
        let is_same = self.reported == *reported;
        self.reported = Rc::clone(reported);
        self.reading = Reading::of(reported);
        if is_same {
            return Vec::new();
        }
        self.told.news_from(reported)
    }

    /// A message of the client.  `raw` is the same in bytes.  `whose` is `Local` for a Parse or
    /// Close that the server need not hear of, and for the Sync of a group that no server has
    /// heard of (also of one that is skipped, see `flow`).  Not for a client in an aftermath.
    pub fn on_message(
        &mut self,
        message: &FromClient,
        raw: &[u8],
        whose: Whose,
        ledger: &mut Ledger,
    ) -> Sent {
        let Some(step) = step_of(message) else {
            return self.on_unanswered(message, raw, ledger);
        };
        if self.has_only_prepared() {
            // What it has seen so far holds at any server: from here on it may run again.
            std::mem::take(&mut self.unit).end(ledger);
        }
        let sent = self.flow.on_sent(step, whose);
        match sent {
            Sent::Drop => return sent,
            // It would be answered a second time if the unit ran again.
            Sent::Answer if step != Step::Sync => self.unit.on_seen(),
            _ => (),
        }
        if whose == Whose::Ours {
            return sent;
        }
        let effect = self.note(message);
        self.unit.on_sent(raw, effect, ledger);
        if (sent, step, self.flow.status()) == (Sent::Answer, Step::Sync, TxStatus::Idle) {
            self.on_ready(TxStatus::Idle, ledger);
        }
        sent
    }

    fn on_unanswered(&mut self, message: &FromClient, raw: &[u8], ledger: &mut Ledger) -> Sent {
        let sent = match message {
            FromClient::CopyDone | FromClient::CopyFail(_) => self.flow.on_copy_end_sent(),
            // The rest of a COPY whose server is gone.
            FromClient::CopyData(_) if !self.flow.is_running() => Sent::Drop,
            _ => Sent::Forward,
        };
        if sent == Sent::Forward {
            let effect = match message {
                FromClient::CopyData(_) => Effect::MayWrite,
                _ => Effect::ReadOnly,
            };
            self.unit.on_sent(raw, effect, ledger);
            if raw.is_empty() && effect == Effect::MayWrite {
                // A long row goes by in parts: a COPY without it must not be what runs again.
                self.unit.on_enough(ledger);
            }
        }
        sent
    }

    /// A message of the server that only goes on or is swallowed, and whether it goes on.  `None`:
    /// it may mean more, and nothing was done with it yet: it is for `on_reply`.
    pub fn on_passing(&mut self, tag: u8) -> Option<bool> {
        let forward = self.flow.on_passing(tag)?;
        if forward {
            self.unit.on_seen();
        }
        Some(forward)
    }

    /// A message of the server.  Not for a FATAL error: that is the loss of the server.
    pub fn on_reply(
        &mut self,
        message: &FromServer,
        ledger: &mut Ledger,
    ) -> Result<Heard, Unasked> {
        let (tag, status) = tag_of(message);
        let reply = self.flow.on_reply(tag, status)?;
        let mut deallocated = None;
        // What comes at any time is no part of an answer.
        if reply.forward && !matches!(tag, b'N' | b'S' | b'A') {
            self.unit.on_seen();
        }
        match message {
            FromServer::ParameterStatus { name, value } => {
                Rc::make_mut(&mut self.reported).insert(name.to_vec(), value.to_vec());
                self.reading = Reading::of(&self.reported);
                self.told.on_status(name, value);
            }
            FromServer::CommandComplete(tag) if reply.forward => deallocated = self.on_tag(tag),
            FromServer::CommandComplete(tag) if self.is_asking() => self.on_told_what_is_left(tag),
            FromServer::ReadyForQuery(_) => self.on_answer_over(),
            // A `set_config` has done all that it does with its one row.
            FromServer::PortalSuspended if reply.forward => deallocated = self.on_tag(b""),
            FromServer::Error(report) if reply.forward => {
                self.on_error(report, reply.failed.as_deref());
            }
            _ => (),
        }
        self.on_step_done(&reply);
        if let Some(status) = status.filter(|_| reply.forward) {
            self.on_ready(status, ledger);
        }
        Ok(Heard { reply, deallocated })
    }

    fn on_step_done(&mut self, reply: &Reply) {
        let here = reply.done.filter(|_| reply.forward);
        for step in here.iter().chain(&reply.then) {
            if names(*step) {
                self.on_named();
            }
        }
        if reply.forward
            && matches!(
                reply.done,
                Some(Step::Execute | Step::Query | Step::FunctionCall)
            )
        {
            self.running.pop_front();
        }
    }

    /// The oldest Parse or Close under way is done.  To be called for a `Local` one that was
    /// answered at once (`Sent::Answer`).
    pub fn on_named(&mut self) {
        match self.naming.pop_front() {
            Some(Naming::Parse(name, text)) => self.statements.insert(&name, text),
            Some(Naming::Close(name)) => drop(self.statements.remove(&name)),
            Some(Naming::OfPortal) | None => (),
        }
    }

    fn on_ready(&mut self, status: TxStatus, ledger: &mut Ledger) {
        self.opened = None;
        self.has_ended = false;
        if status != TxStatus::Idle {
            self.unit.on_open();
            // What was sent ahead may end it, and go on behind that.
            for statement in self.running.iter().flat_map(Running::left) {
                self.unit.on_behind(statement.effect);
                match &statement.said {
                    Said::Rollback => self.unit.on_rollback_sent(),
                    said if commits(said) => self.unit.on_commit_sent(),
                    _ => (),
                }
            }
            return;
        }
        if std::mem::take(&mut self.failed) {
            self.on_rolled_back();
        } else {
            self.on_committed();
        }
        let next = if self.flow.is_running() {
            Unit::sent_ahead(self.unit.effect())
        } else {
            self.portals.clear();
            self.listening = self.listening.take().filter(|one| !one.is_over());
            Unit::new()
        };
        std::mem::replace(&mut self.unit, next).end(ledger);
    }

    /// Whether the client is in a transaction that a failover has ended.  Its messages then go to
    /// `on_aftermath`, and it needs no server.
    pub fn is_in_aftermath(&self) -> bool {
        self.aftermath.is_some()
    }

    /// Whether such a client leaves it by a text that says ROLLBACK and more, as the pools of some
    /// drivers do: it is as any other from here on.
    pub fn goes_on(&mut self, sql: &[u8]) -> bool {
        let goes_on = |aftermath: &Aftermath| aftermath.may_go_on() && says_more(sql);
        if !self.aftermath.as_deref().is_some_and(goes_on) {
            return false;
        }
        self.aftermath = None;
        self.flow = Flow::new();
        true
    }

    /// A message of such a client; the answer is appended.  Whether it was a Parse or Close that is
    /// done: the client goes by it from then on, at every server.
    pub fn on_aftermath(&mut self, message: &FromClient, out: &mut Vec<u8>) -> bool {
        let Some(aftermath) = &mut self.aftermath else {
            return false;
        };
        let is_accepted = aftermath.on_message(message, out);
        if aftermath.is_over() {
            self.aftermath = None;
            self.flow = Flow::new();
        }
        match *message {
            FromClient::Parse(parse) if is_accepted => {
                let text = self.read_prepared(parse.sql);
                self.statements.insert(parse.name, text);
            }
            FromClient::Close(Object::Statement(name)) if is_accepted => {
                self.statements.remove(name);
            }
            _ => (),
        }
        is_accepted
    }
}

fn commits(said: &Said) -> bool {
    matches!(said, Said::Commit | Said::PrepareTransaction)
}
