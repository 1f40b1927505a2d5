//! Delivers notifications from the pool's shared listener to one client.
//!
//! The client's LISTEN waits until the listener has the channel. Then it runs on the client's own
//! server, like any statement. Notifications arrive in the client's queue, and are inserted where
//! Postgres would send them: before the `ReadyForQuery` that ends a transaction, or while the
//! client is idle.
//!
//! A *fence* is an empty query on the listener's connection. When it is answered, all earlier
//! notifications have arrived.
//!
//! Rules
//! - While a LISTEN waits, nothing goes to the client's server. So later statements see the
//!   database only after the listener has the channel.
//! - The client does not get notifications from before the commit of its LISTEN.
//! - From that commit on, the client's own server listens too. Its notifications are dropped, and
//!   it gets an UNLISTEN before it serves another client.
//! - The client gets its own notifications before its commit is reported, with the pid that it
//!   knows as its own. Two fences identify them. Other clients' notifications from the same backend
//!   arrive before the first fence, and this client's before the second.

use std::collections::BTreeSet;
use std::rc::Rc;

use flightmode_pooler::listen_client::Channel;
use flightmode_pooler::listen_pool::Has;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::HEADER;
use flightmode_wire::report::Report;

use super::{Phase, Relay};
use crate::notify_queue::{Gap, Mail};

const LOST: &str = "the proxy's LISTEN connection was lost: notifications may be missing";
const UNREAD: &str = "too many unread notifications for this client";

/// Whether the client's own server listens too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listens {
    No,
    /// It was sent a LISTEN, and needs an UNLISTEN before it serves another client.
    Yes,
    /// The UNLISTEN was sent too.
    NoMore,
}

/// What a client wants after notifications may have been lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnGap {
    /// Disconnect it, as a lost server would. It then reconnects and checks the data.
    #[default]
    End,
    /// Send it a warning.
    Warn,
}

/// Tracks whether notifications from the client's backend are the client's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Own {
    Unknown,
    /// The statement that notifies waits for the first fence.
    Before,
    Yes,
    /// The commit's `ReadyForQuery` waits until this many fences have passed.
    After(u32),
    /// That fence has passed.
    Passed,
}

/// The state of a client that uses the shared listener.
pub struct Hearing {
    mail: Rc<Mail>,
    /// The channels that the client has registered with the listener.
    channels: BTreeSet<Channel>,
    /// The channels that its LISTEN waits for.
    awaited: Vec<Channel>,
    /// Messages to its server are held until this many fences have passed.
    cork: Option<u32>,
    /// At that fence, drop the notifications on channels that the client does not have yet. They
    /// precede its LISTEN.
    drops_early: bool,
    own: Own,
}

impl Hearing {
    /// The size of its queue, in bytes.
    pub fn bytes(&self) -> usize {
        self.mail.bytes()
    }

    /// Whether messages to its server are held back.
    pub fn is_corked(&self) -> bool {
        !self.awaited.is_empty() || self.cork.is_some()
    }

    /// Whether its server's output is held back.
    pub fn withholds(&self) -> bool {
        matches!(self.own, Own::After(_))
    }

    /// Stops holding messages back, because they were lost with the server.
    pub fn on_server_lost(&mut self) {
        self.awaited.clear();
        self.cork = None;
        self.drops_early = false;
        self.on_own_over();
    }

    fn on_own_over(&mut self) {
        self.own = Own::Unknown;
        self.mail.own.set(None);
    }
}

impl Relay {
    /// Checks a message on its way to the server. If it listens or notifies, it must wait for the
    /// listener.
    pub(crate) fn look_for_listen(&mut self, message: &FromClient) {
        let asked = self.session.take_asked();
        let listens = !asked.is_empty() || self.session.take_commits();
        let notifies = self.session.take_notifies();
        if !asked.is_empty() {
            self.ask_to_listen(asked);
        }
        let Some(hearing) = self.hearing.as_mut() else {
            return;
        };
        let begins_own = notifies && hearing.own == Own::Unknown;
        // A client without shared channels listens on its own server, and would never be told of a
        // fence.
        if hearing.channels.is_empty() || (!listens && !begins_own) {
            return;
        }
        let Some(fence) = self.pool.fence(self.id, &hearing.mail) else {
            return;
        };
        hearing.cork = Some(fence);
        // Drop nothing if the client has pipelined: an earlier query may be committing.
        let is_query = matches!(message, FromClient::Query(_));
        hearing.drops_early = self.session.flow().ready_owed() == usize::from(is_query);
        if begins_own {
            hearing.own = Own::Before;
        }
    }

    fn ask_to_listen(&mut self, asked: Vec<Channel>) {
        if let Some(held) = self.phase.held_mut() {
            held.listens = Listens::Yes;
        }
        let is_known = self.session.encoding() == self.pool.encoding().as_deref();
        let hearing = self.hearing.get_or_insert_with(|| {
            Box::new(Hearing {
                mail: Mail::new(self.events_in.clone()),
                channels: BTreeSet::new(),
                awaited: Vec::new(),
                cork: None,
                drops_early: false,
                own: Own::Unknown,
            })
        });
        for channel in asked {
            // The listener uses the pool's encoding. In another one, names and payloads would
            // differ.
            let has = if is_known {
                self.pool
                    .listen(&self.hub, self.id, &hearing.mail, &channel)
            } else {
                Has::Never
            };
            match has {
                Has::Never => self.session.listens_itself(),
                Has::NotYet => {
                    hearing.awaited.push(channel.clone());
                    hearing.channels.insert(channel);
                }
                Has::Yes => drop(hearing.channels.insert(channel)),
            }
        }
    }

    /// Whether to forward a notification from the client's own server, because the listener does
    /// not deliver it.
    pub(crate) fn hears_itself(&mut self, channel: &[u8]) -> bool {
        let shared = self.hearing.as_ref();
        let is_shared = shared.is_some_and(|hearing| hearing.channels.contains(channel));
        if self.session.may_listen_itself() {
            return !is_shared;
        }
        if let Some(held) = self.phase.held() {
            if held.listens == Listens::No {
                // SQL that the proxy could not see has made this server listen, perhaps for another
                // client.
                self.pool.machine.borrow_mut().close_after(held.id);
            }
        }
        false
    }

    /// Sends the queued notifications and any report of a gap, if the client is between
    /// transactions.
    pub(super) fn send_notifications(&mut self) {
        self.drop_early();
        let hears = match &self.phase {
            Phase::Idle | Phase::Waiting(_) => true,
            Phase::Serving(held) => held.passing.is_none(),
            Phase::Skipping | Phase::Lent(_) | Phase::ServerEnded(_) | Phase::Ending(_) => false,
        };
        if hears && self.session.flow().is_free() && !self.session.is_in_aftermath() {
            self.give_up_channels();
            self.deliver();
            self.look_at_gap();
        }
    }

    /// Moves the queued notifications on the client's current channels to its output.
    pub(crate) fn deliver(&mut self) {
        let (Some(hearing), Some(listening)) = (&self.hearing, self.session.listening()) else {
            return;
        };
        let (limit, own) = (self.limit(), self.id.0 as u32);
        while self.to_client.len() < limit {
            let Some((note, is_own)) = hearing.mail.take() else {
                return;
            };
            if listening.hears(&note.channel) {
                let pid = match note.pid {
                    _ if is_own => own,
                    // Another backend's pid must not look like the client's own.
                    pid if pid == own => 0,
                    pid => pid,
                };
                note.write(pid, &mut self.to_client);
            }
        }
    }

    /// Whether to hold back the `ReadyForQuery` in `ready`, because the transaction's own
    /// notifications must come first.
    pub(crate) fn withholds(&mut self, ready: &[u8]) -> bool {
        let Some(hearing) = self.hearing.as_mut() else {
            return false;
        };
        if ready.get(HEADER) != Some(&b'I') {
            return false;
        }
        match hearing.own {
            Own::Yes => match self.pool.fence(self.id, &hearing.mail) {
                Some(fence) => {
                    hearing.own = Own::After(fence);
                    true
                }
                None => false,
            },
            Own::After(_) => true,
            Own::Passed => {
                // Pipelined statements may notify too.
                hearing.own = Own::Yes;
                false
            }
            Own::Unknown | Own::Before => false,
        }
    }

    /// Handles `Event::Mail`: a notification, a passed fence, or a change of the listener.
    pub(super) fn look_at_mail(&mut self) {
        let Some(hearing) = self.hearing.as_mut() else {
            return;
        };
        hearing.mail.on_looked();
        let passed = hearing.mail.passed.get();
        if matches!(hearing.own, Own::After(fence) if fence <= passed) {
            hearing.own = Own::Passed;
        }
        if hearing.cork.is_some_and(|fence| fence <= passed) {
            hearing.cork = None;
            if std::mem::take(&mut hearing.drops_early) {
                let listening = self.session.listening();
                let hears = |channel: &[u8]| listening.is_some_and(|all| all.hears(channel));
                hearing.mail.keep(|note| hears(&note.channel));
            }
            if hearing.own == Own::Before {
                let key = self.phase.held().and_then(|held| held.server.key.as_ref());
                hearing.own = Own::Yes;
                hearing.mail.own.set(key.map(|key| key.pid()));
            }
        }
        self.look_at_awaited();
    }

    /// Ends the wait for each channel that has become active or was refused.
    fn look_at_awaited(&mut self) {
        let Some(hearing) = self.hearing.as_mut() else {
            return;
        };
        let refused = hearing.mail.refused.take();
        let (pool, id) = (&self.pool, self.id);
        let mut listens_itself = false;
        let channels = &mut hearing.channels;
        hearing.awaited.retain(|channel| {
            let has = pool.audience.channels.borrow().has(channel);
            let is_lost = has == Has::Never || (has == Has::NotYet && refused);
            if is_lost {
                pool.unlisten(id, channel);
                channels.remove(channel);
                listens_itself = true;
            }
            has == Has::NotYet && !is_lost
        });
        if listens_itself {
            self.session.listens_itself();
        }
    }

    /// Drops notifications on channels whose LISTEN is not committed. Nothing is in flight, so they
    /// precede that commit.
    fn drop_early(&self) {
        let is_running = self.session.flow().is_running();
        let listening = self.session.listening().filter(|all| all.is_changing());
        if let (Some(hearing), Some(listening), false) = (&self.hearing, listening, is_running) {
            hearing.mail.keep(|note| listening.hears(&note.channel));
        }
    }

    /// Unsubscribes the channels that the client does not have after its transaction.
    fn give_up_channels(&mut self) {
        let Some(hearing) = &mut self.hearing else {
            return;
        };
        hearing.on_own_over();
        let (listening, pool, id) = (self.session.listening(), &self.pool, self.id);
        hearing.channels.retain(|channel| {
            let hears = listening.is_some_and(|all| all.hears(channel));
            if !hears {
                pool.unlisten(id, channel);
            }
            hears
        });
        if hearing.channels.is_empty() {
            self.forget_hearing();
        }
    }

    fn look_at_gap(&mut self) {
        let Some(hearing) = &self.hearing else {
            return;
        };
        let gap = hearing.mail.gap.get();
        let channels = self.pool.audience.channels.borrow();
        let is_refused = |channel: &Channel| channels.has(channel) == Has::Never;
        let is_deaf = gap == Gap::Over && hearing.channels.iter().any(is_refused);
        drop(channels);
        if hearing.mail.is_over() {
            self.end_with("53200", UNREAD);
        } else if gap != Gap::No && (is_deaf || self.on_gap == OnGap::End) {
            self.on_leave("57P01", LOST, false);
        } else if gap == Gap::Over {
            hearing.mail.gap.set(Gap::No);
            let mut bytes = Vec::new();
            Report::new("WARNING", "01000", LOST)
                .with(b'H', "Check the data for changes that you may have missed.")
                .write_notice(&mut bytes);
            self.to_client.extend_from_slice(&bytes);
        }
    }

    /// Removes the client from the shared listener.
    pub(super) fn forget_hearing(&mut self) {
        if let Some(hearing) = self.hearing.take() {
            for channel in &hearing.channels {
                self.pool.unlisten(self.id, channel);
            }
            self.pool.forget_listener(self.id);
        }
    }

    /// Sends `UNLISTEN *` before the server goes to another client. Returns whether its answer must
    /// be awaited.
    pub(super) fn unlistens(&mut self) -> bool {
        let Some(held) = self.phase.held_mut() else {
            return false;
        };
        if held.listens != Listens::Yes {
            return false;
        }
        held.listens = Listens::NoMore;
        self.send_ours(&FromClient::Query(b"UNLISTEN *"));
        true
    }
}
