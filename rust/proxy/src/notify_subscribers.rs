//! Who of a pool listens to what, and the mail of each.
//!
//! What hears for them is in `listener`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use flightmode_pooler::id_map::ByNumber;
use flightmode_pooler::listen_pool::{Answered, Channels};
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::topology::NodeId;
use tokio::sync::Notify;

use crate::notify_queue::{Gap, Mail, Note};
use crate::stats::ListenerStats;

/// Counters since the start, and how it is now.
#[derive(Default)]
pub struct Told {
    /// From the server.
    pub notifications: Cell<u64>,
    /// To clients' mail.
    pub given: Cell<u64>,
    /// Clients that had a gap.
    pub gaps: Cell<u64>,
    /// Where it listens, as which process and since when.
    pub at: Cell<Option<(NodeId, u32, f64)>>,
}

/// See the module.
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
    /// What concerns its connection has changed: it is paused or no longer is, or it has to be
    /// another one.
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

    /// Who waits need not wait any more.
    pub fn refuse_waiting(&self) {
        for id in self.channels.borrow().waiting() {
            self.wake(id, |mail| mail.refused.set(true));
        }
    }

    /// `is_short`: the shard keeps more than it is to.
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
        // Nothing more comes from there.
        for mail in self.mails.borrow().values() {
            mail.passed.set(mail.fences.get());
            mail.wake();
        }
    }
}
