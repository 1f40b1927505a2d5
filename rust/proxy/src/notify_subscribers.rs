//! The listening clients of a pool, with their channels and queues.
//!
//! The connection that listens for them is in `notify_connection`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use flightmode_pooler::id_map::ByNumber;
use flightmode_pooler::listen_pool::{Answered, Channels};
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::topology::NodeId;
use tokio::sync::Notify;

use crate::notify_queue::{Gap, Mail, Note};
use crate::stats::ListenerStats;

/// The listener's counters and its current connection.
#[derive(Default)]
pub struct Told {
    /// Notifications received from the server.
    pub notifications: Cell<u64>,
    /// Notifications put into clients' queues.
    pub given: Cell<u64>,
    /// How often a client had a gap.
    pub gaps: Cell<u64>,
    /// The connection's node, backend pid and start time.
    pub at: Cell<Option<(NodeId, u32, f64)>>,
}

/// The listening clients of one pool.
#[derive(Default)]
pub struct Audience {
    pub channels: RefCell<Channels>,
    pub mails: RefCell<ByNumber<ClientId, Rc<Mail>>>,
    pub changed: Notify,
    pub is_running: Cell<bool>,
    pub renews: Cell<bool>,
    pub told: Told,
}

impl Audience {
    /// Wakes the listener's task after a pause, a resume or a reload. `renews`: it must reconnect.
    pub fn on_changed(&self, renews: bool) {
        self.renews.set(self.renews.get() || renews);
        self.changed.notify_one();
    }

    pub fn stats(&self) -> ListenerStats {
        let (channels, clients) = self.channels.borrow().counts();
        ListenerStats {
            listeners: usize::from(self.told.at.get().is_some()),
            listened_channels: channels,
            listening_clients: clients,
            notifications: self.told.notifications.get(),
            notifications_sent: self.told.given.get(),
            listen_gaps: self.told.gaps.get(),
        }
    }

    pub fn is_wanted(&self) -> bool {
        !self.channels.borrow().is_empty()
    }

    fn wake(&self, id: ClientId, how: impl FnOnce(&Mail)) {
        if let Some(mail) = self.mails.borrow().get(&id) {
            how(mail);
            mail.wake();
        }
    }

    /// Tells the clients that wait for a channel that it will not be ready in time.
    pub fn refuse_waiting(&self) {
        for id in self.channels.borrow().waiting() {
            self.wake(id, |mail| mail.refused.set(true));
        }
    }

    /// Queues a notification for its channel's clients. `is_short`: the shard is above its memory
    /// cap.
    pub fn on_note(&self, note: &Rc<Note>, is_short: bool) {
        let told = &self.told;
        told.notifications.set(told.notifications.get() + 1);
        let mails = self.mails.borrow();
        for id in self.channels.borrow().by(&note.channel) {
            if let Some(mail) = mails.get(&id) {
                told.given.set(told.given.get() + 1);
                mail.put(note, is_short);
            }
        }
    }

    pub fn on_answer(&self, refused: bool) {
        let Answered { woken, fenced } = self.channels.borrow_mut().on_answer(refused);
        for id in woken {
            self.wake(id, |_| ());
        }
        if let Some(id) = fenced {
            self.wake(id, |mail| mail.passed.set(mail.passed.get() + 1));
        }
        if !self.channels.borrow().is_asked() {
            self.end_gaps();
        }
    }

    fn end_gaps(&self) {
        for mail in self.mails.borrow().values() {
            if mail.gap.get() == Gap::Open {
                mail.gap.set(Gap::Over);
                mail.wake();
            }
        }
    }

    pub fn on_lost(&self) {
        self.told.at.set(None);
        let gaps = self.channels.borrow_mut().on_lost();
        let told = &self.told.gaps;
        told.set(told.get() + gaps.len() as u64);
        for id in gaps {
            self.wake(id, |mail| mail.gap.set(Gap::Open));
        }
        // No more notifications come from that connection, so every fence has passed.
        for mail in self.mails.borrow().values() {
            mail.passed.set(mail.fences.get());
            mail.wake();
        }
    }
}
