//! The state of a takeover: the clients on their way to a new process, and those that must stay.
//!
//! `relay::takeover` packs and unpacks a client.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use flightmode_pooler::pool::ClientId;

use crate::acceptor::Port;

/// A packed client: its socket and its serialized state.
pub struct Parcel {
    pub socket: OwnedFd,
    /// Contains the pool's credential. Never log it.
    pub state: Vec<u8>,
}

/// The queue of packed clients, from the shards to the launcher.
pub struct Parcels {
    sender: Sender<Parcel>,
    receiver: Mutex<Receiver<Parcel>>,
}

impl Default for Parcels {
    fn default() -> Self {
        let (sender, receiver) = std::sync::mpsc::channel();
        let receiver = Mutex::new(receiver);
        Self { sender, receiver }
    }
}

impl Parcels {
    pub fn sender(&self) -> Sender<Parcel> {
        self.sender.clone()
    }

    /// Takes the next parcel. Waits up to `within`.
    pub fn take(&self, within: Duration) -> Option<Parcel> {
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner);
        receiver.recv_timeout(within).ok()
    }
}

/// A shard's takeover state.
#[derive(Default)]
pub struct Moving {
    pub heir: RefCell<Option<Sender<Parcel>>>,
    /// The clients that the new process has refused.
    pub stay: RefCell<BTreeSet<ClientId>>,
    /// Tasks other than clients that keep this process alive.
    pub bound: Cell<usize>,
    /// Logins in progress.
    pub entering: Cell<usize>,
    pub admin_listeners: RefCell<Vec<Port>>,
    carried: Cell<u64>,
}

impl Moving {
    pub fn has_entering(&self) -> bool {
        self.entering.get() > 0
    }

    pub fn is_on(&self) -> bool {
        self.heir.borrow().is_some()
    }

    pub fn on_left(&self, id: ClientId) {
        self.stay.borrow_mut().remove(&id);
    }

    /// Assigns the id of a client from another process. The low 32 bits stay, because its cancel
    /// key has them. The high bits keep it distinct from local clients.
    pub fn number(&self, id: u32) -> ClientId {
        self.carried.set(self.carried.get() + 1);
        ClientId((self.carried.get() << 32) | u64::from(id))
    }
}
