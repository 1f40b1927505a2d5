//! Clients on their way to the process that takes this one's place, and who has to stay.
//!
//! How one goes and comes in is in `relay::moving`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use flightmode_pooler::pool::ClientId;

use crate::acceptor::Port;

/// A client on its way.
pub struct Parcel {
    pub socket: OwnedFd,
    /// What is known of it, with what proves it to its servers: never for a log.
    pub state: Vec<u8>,
}

/// Where the launcher takes them, and where shards put them.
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

    /// The next one; waits up to `within`.
    pub fn take(&self, within: Duration) -> Option<Parcel> {
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner);
        receiver.recv_timeout(within).ok()
    }
}

/// A shard's part in it.
#[derive(Default)]
pub struct Moving {
    pub heir: RefCell<Option<Sender<Parcel>>>,
    /// Those that the heir did not want.
    pub stay: RefCell<BTreeSet<ClientId>>,
    /// Connections that need this process, beside its clients.
    pub bound: Cell<usize>,
    /// Connections that are not in yet.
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

    /// A carried client keeps the 32 bits that its cancel key has; those above keep it apart from
    /// clients that came in here.
    pub fn number(&self, id: u32) -> ClientId {
        self.carried.set(self.carried.get() + 1);
        ClientId((self.carried.get() << 32) | u64::from(id))
    }
}
