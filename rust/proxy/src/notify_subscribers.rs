//! The listening clients of a pool, with their channels and queues.
//!
//! The connection that listens for them is in `notify_connection`.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use flightmode_pooler::id_map::IdMap;
use flightmode_pooler::listen_pool::{AffectedClients, PoolChannels};
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::topology::NodeId;
use tokio::sync::Notify;

use crate::notify_queue::{GapState, Notification, NotifyQueue};
use crate::stats::ListenerStats;

/// The listener's counters and its current connection.
#[derive(Default)]
pub struct ListenerStatus {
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
pub struct Subscribers {
    pub channels: RefCell<PoolChannels>,
    pub queues: RefCell<IdMap<ClientId, Rc<NotifyQueue>>>,
    pub changed: Notify,
    pub is_running: Cell<bool>,
    pub renews: Cell<bool>,
    pub told: ListenerStatus,
}

impl Subscribers {
    /// Wakes the listener's task after a pause, a resume or a reload. `renews`: it must reconnect.
    pub fn wake_listener(&self, renews: bool) {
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

    pub fn needs_listener(&self) -> bool {
        !self.channels.borrow().is_empty()
    }

    fn wake_client(&self, id: ClientId, how: impl FnOnce(&NotifyQueue)) {
        if let Some(queue) = self.queues.borrow().get(&id) {
            how(queue);
            queue.wake_client();
        }
    }

    /// Tells the clients that wait for a channel that it will not be ready in time.
    pub fn refuse_waiting(&self) {
        for id in self.channels.borrow().waiting_clients() {
            self.wake_client(id, |queue| queue.refused.set(true));
        }
    }

    /// Queues a notification for its channel's clients. `is_short`: the shard is above its memory
    /// cap.
    pub fn on_notification(&self, note: &Rc<Notification>, is_short: bool) {
        let told = &self.told;
        told.notifications.set(told.notifications.get() + 1);
        let queues = self.queues.borrow();
        for id in self.channels.borrow().subscribers(&note.channel) {
            if let Some(queue) = queues.get(&id) {
                told.given.set(told.given.get() + 1);
                queue.push(note, is_short);
            }
        }
    }

    pub fn on_answer(&self, refused: bool) {
        let AffectedClients { woken, fenced } = self.channels.borrow_mut().on_answer(refused);
        for id in woken {
            self.wake_client(id, |_| ());
        }
        if let Some(id) = fenced {
            self.wake_client(id, |queue| queue.passed.set(queue.passed.get() + 1));
        }
        if !self.channels.borrow().awaits_answer() {
            self.end_gaps();
        }
    }

    fn end_gaps(&self) {
        for queue in self.queues.borrow().values() {
            if queue.gap.get() == GapState::Open {
                queue.gap.set(GapState::Over);
                queue.wake_client();
            }
        }
    }

    pub fn on_connection_lost(&self) {
        self.told.at.set(None);
        let gaps = self.channels.borrow_mut().on_connection_lost();
        let told = &self.told.gaps;
        told.set(told.get() + gaps.len() as u64);
        for id in gaps {
            self.wake_client(id, |queue| queue.gap.set(GapState::Open));
        }
        // No more notifications come from that connection, so every fence has passed.
        for queue in self.queues.borrow().values() {
            queue.passed.set(queue.fences.get());
            queue.wake_client();
        }
    }
}
