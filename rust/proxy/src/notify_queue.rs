//! Queues one client's notifications until they can be sent.
//!
//! One connection listens for many clients, so a client that does not read must not block it. Each
//! queue is bounded. If it overflows, the client is disconnected, because it would otherwise assume
//! that it has received everything.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::{BufMut, Bytes, BytesMut};
use flightmode_wire::frame::HEADER;

use crate::client_event::ClientEvent;
use crate::inbox;
use crate::memory::FREE;

/// The most bytes queued for a client that is in a transaction or does not read.
const MOST: usize = 1 << 20;
/// The overhead of one queued notification, in bytes.
const EACH: usize = 64;

/// A notification, shared by all its receivers.
pub struct Notification {
    /// The pid of the backend that has sent it.
    pub pid: u32,
    pub channel: Vec<u8>,
    /// The whole message.
    message: Bytes,
}

impl Notification {
    /// Copies a complete `NotificationResponse`, whose fields are `pid` and `channel`.
    pub fn new(pid: u32, channel: &[u8], message: &[u8]) -> Rc<Self> {
        Rc::new(Self {
            pid,
            channel: channel.to_vec(),
            message: Bytes::copy_from_slice(message),
        })
    }

    fn memory_bytes(&self) -> usize {
        self.message.len() + EACH
    }

    /// Writes the message with another `pid`.
    pub fn write_with_pid(&self, pid: u32, out: &mut BytesMut) {
        let (head, rest) = self.message.split_at(HEADER);
        out.extend_from_slice(head);
        out.put_u32(pid);
        out.extend_from_slice(&rest[4..]);
    }
}

/// Whether the client must be told about a gap in its notifications.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GapState {
    #[default]
    No,
    /// Notifications may have been lost, and the listener is not back yet.
    Open,
    /// The listener has all channels again.
    Over,
}

/// One client's notification queue, and its state with the shared listener.
pub struct NotifyQueue {
    events: inbox::Sender<ClientEvent>,
    /// Each notification, and whether this client has sent it.
    notes: RefCell<VecDeque<(Rc<Notification>, bool)>>,
    /// The pid of the backend that serves only this client now.
    pub own: Cell<Option<u32>>,
    bytes: Cell<usize>,
    is_over: Cell<bool>,
    pub gap: Cell<GapState>,
    /// The channel that the client waits for will not be ready in time.
    pub refused: Cell<bool>,
    /// How many fences the client has requested, and how many have passed. A fence passes when all
    /// earlier notifications have arrived.
    pub fences: Cell<u32>,
    pub passed: Cell<u32>,
    /// A `ClientEvent::Listener` is pending.
    woken: Cell<bool>,
}

impl NotifyQueue {
    pub fn new(events: inbox::Sender<ClientEvent>) -> Rc<Self> {
        Rc::new(Self {
            events,
            notes: RefCell::default(),
            own: Cell::new(None),
            bytes: Cell::new(0),
            is_over: Cell::new(false),
            gap: Cell::default(),
            refused: Cell::new(false),
            fences: Cell::new(0),
            passed: Cell::new(0),
            woken: Cell::new(false),
        })
    }

    /// Wakes the client's task, unless a wake-up is pending.
    pub fn wake_client(&self) {
        if !self.woken.replace(true) {
            // The client may have disconnected.
            let _ = self.events.send(ClientEvent::Listener);
        }
    }

    pub fn clear_wakeup(&self) {
        self.woken.set(false);
    }

    /// Queues a notification. `is_short`: the shard is above its memory cap.
    pub fn push(&self, note: &Rc<Notification>, is_short: bool) {
        let bytes = self.bytes.get() + note.memory_bytes();
        let is_full = bytes > MOST || (bytes > FREE && is_short);
        if is_full {
            self.clear();
            self.is_over.set(true);
        }
        if !self.is_over.get() {
            self.bytes.set(bytes);
            let is_own = self.own.get() == Some(note.pid);
            let kept = (Rc::clone(note), is_own);
            self.notes.borrow_mut().push_back(kept);
        }
        self.wake_client();
    }

    /// Takes the oldest notification, and says whether this client has sent it.
    pub fn pop(&self) -> Option<(Rc<Notification>, bool)> {
        let (note, is_own) = self.notes.borrow_mut().pop_front()?;
        self.bytes.set(self.bytes.get() - note.memory_bytes());
        Some((note, is_own))
    }

    /// Drops the notifications for which `is_kept` is false.
    pub fn retain(&self, is_kept: impl Fn(&Notification) -> bool) {
        let mut notes = self.notes.borrow_mut();
        notes.retain(|(note, _)| is_kept(note));
        self.bytes.set(notes.iter().map(|(note, _)| note.memory_bytes()).sum());
    }

    /// Whether the queue has overflowed, and notifications are lost.
    pub fn has_overflowed(&self) -> bool {
        self.is_over.get()
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes.get()
    }

    fn clear(&self) {
        self.notes.borrow_mut().clear();
        self.bytes.set(0);
    }
}
