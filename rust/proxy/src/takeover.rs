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

use crate::acceptor::AcceptTask;

/// A packed client: its socket and its serialized state.
pub struct PackedClient {
    pub socket: OwnedFd,
    /// Contains the pool's credential. Never log it.
    pub state: Vec<u8>,
}

/// The queue of packed clients, from the shards to the launcher.
pub struct PackedClientQueue {
    sender: Sender<PackedClient>,
    receiver: Mutex<Receiver<PackedClient>>,
}

impl Default for PackedClientQueue {
    fn default() -> Self {
        let (sender, receiver) = std::sync::mpsc::channel();
        let receiver = Mutex::new(receiver);
        Self { sender, receiver }
    }
}

impl PackedClientQueue {
    pub fn sender(&self) -> Sender<PackedClient> {
        self.sender.clone()
    }

    /// Takes the next packed client. Waits up to `within`.
    pub fn take_next(&self, within: Duration) -> Option<PackedClient> {
        let receiver = self.receiver.lock().unwrap_or_else(PoisonError::into_inner);
        receiver.recv_timeout(within).ok()
    }
}

/// A shard's takeover state.
#[derive(Default)]
pub struct TakeoverState {
    pub successor: RefCell<Option<Sender<PackedClient>>>,
    /// The clients that the new process has refused.
    pub stay: RefCell<BTreeSet<ClientId>>,
    /// Tasks other than clients that keep this process alive.
    pub bound: Cell<usize>,
    /// Logins in progress.
    pub entering: Cell<usize>,
    pub admin_listeners: RefCell<Vec<AcceptTask>>,
    carried: Cell<u64>,
}

impl TakeoverState {
    pub fn has_pending_logins(&self) -> bool {
        self.entering.get() > 0
    }

    pub fn is_active(&self) -> bool {
        self.successor.borrow().is_some()
    }

    pub fn on_client_left(&self, id: ClientId) {
        self.stay.borrow_mut().remove(&id);
    }

    /// Assigns the id of a client from another process. The low 32 bits stay, because its cancel
    /// key has them. The high bits keep it distinct from local clients.
    pub fn assign_client_id(&self, id: u32) -> ClientId {
        self.carried.set(self.carried.get() + 1);
        ClientId((self.carried.get() << 32) | u64::from(id))
    }
}
