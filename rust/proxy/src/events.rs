//! Passes events from the shards to the Python launcher, which logs them or refreshes the topology.
//!
//! Rules
//! - An event never delays a client.
//! - Events that outsiders can cause without limit are dropped when the queue is full. The next
//!   batch says how many were dropped.
//! - Other events, such as a primary in recovery, are never dropped. Duplicates in the queue are
//!   merged.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;

/// How many droppable events the queue holds.
const KEPT: usize = 1024;

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum ProxyEvent {
    /// The supposed primary of this term is in recovery. Writers are held until it leaves recovery,
    /// or until a later revision arrives. The launcher should refresh the topology.
    FoundInRecovery { node: String, term: u64 },
    /// A client's login was refused.
    LoginRefused {
        client: String,
        sqlstate: String,
        reason: String,
    },
    /// A client has waited a long time for a server.
    PoolWait {
        database: String,
        user: String,
        ahead: usize,
    },
    /// A login to a server failed.
    ServerRefused {
        node: String,
        database: String,
        user: String,
        reason: String,
    },
    /// A timeout has disconnected a client, or cancelled its statement.
    LimitOfTime {
        client: u64,
        user: String,
        database: String,
        reason: String,
    },
    /// The console asks for a reload of the configuration (`Proxy::reload`).
    ReloadAsked { by: String },
    /// The console asks for a shutdown.
    StopAsked { by: String },
    /// A cancel request matched no client. During a takeover, the old process may still have that
    /// client.
    CancelUnknown { client: u32, secret: Vec<u8> },
    /// Every client has left.
    Drained,
    /// This many events were dropped, because the queue was full.
    Dropped { count: u64 },
}

impl ProxyEvent {
    /// Whether outsiders can cause any number of these events.
    fn can_flood(&self) -> bool {
        match self {
            Self::LoginRefused { .. }
            | Self::PoolWait { .. }
            | Self::LimitOfTime { .. }
            | Self::ServerRefused { .. }
            | Self::CancelUnknown { .. }
            | Self::Dropped { .. } => true,
            Self::FoundInRecovery { .. } | Self::ReloadAsked { .. } | Self::StopAsked { .. } | Self::Drained => false,
        }
    }
}

#[derive(Default)]
struct EventQueue {
    waiting: VecDeque<ProxyEvent>,
    of_many: usize,
    dropped: u64,
}

impl EventQueue {
    fn push(&mut self, happened: ProxyEvent) {
        if happened.can_flood() {
            if self.of_many >= KEPT {
                self.dropped += 1;
                return;
            }
            self.of_many += 1;
        } else if self.waiting.contains(&happened) {
            // The same event is still in the queue.
            return;
        }
        self.waiting.push_back(happened);
    }

    fn take_all(&mut self) -> Vec<ProxyEvent> {
        self.of_many = 0;
        let mut taken: Vec<_> = self.waiting.drain(..).collect();
        let count = std::mem::take(&mut self.dropped);
        if count > 0 {
            taken.push(ProxyEvent::Dropped { count });
        }
        taken
    }
}

#[derive(Default)]
struct EventChannel {
    queue: Mutex<EventQueue>,
    has_some: Condvar,
}

impl EventChannel {
    fn lock_queue(&self) -> MutexGuard<'_, EventQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The sending end, used by the shards.
#[derive(Clone)]
pub struct EventSender(Arc<EventChannel>);

impl EventSender {
    pub fn send(&self, happened: ProxyEvent) {
        self.0.lock_queue().push(happened);
        self.0.has_some.notify_one();
    }
}

/// The receiving end, used by the launcher.
pub struct EventReceiver(Arc<EventChannel>);

pub fn channel() -> (EventSender, EventReceiver) {
    let shared = Arc::<EventChannel>::default();
    (EventSender(Arc::clone(&shared)), EventReceiver(shared))
}

impl EventReceiver {
    /// Takes all queued events. Waits up to `within` for the first.
    pub fn take_all(&self, within: Duration) -> Vec<ProxyEvent> {
        let queue = self.0.lock_queue();
        let is_empty = |queue: &mut EventQueue| queue.waiting.is_empty();
        let waited = self.0.has_some.wait_timeout_while(queue, within, is_empty);
        let (mut queue, _) = waited.unwrap_or_else(PoisonError::into_inner);
        queue.take_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_nobody_takes_is_dropped_and_counted() {
        let (sink, source) = channel();
        for client in 0..KEPT + 3 {
            sink.send(unknown(client));
        }
        let taken = source.take_all(Duration::ZERO);
        assert_eq!(taken.len(), KEPT + 1);
        assert_eq!(taken.last(), Some(&ProxyEvent::Dropped { count: 3 }));
        assert_eq!(source.take_all(Duration::ZERO), []);
    }

    #[test]
    fn a_crowd_that_is_refused_does_not_hide_a_primary_in_recovery() {
        let (sink, source) = channel();
        let in_recovery = ProxyEvent::FoundInRecovery {
            node: "ams".to_owned(),
            term: 7,
        };
        for client in 0..2 * KEPT {
            sink.send(unknown(client));
        }
        sink.send(in_recovery.clone());
        sink.send(in_recovery.clone());
        let taken = source.take_all(Duration::ZERO);
        assert_eq!(taken.iter().filter(|told| **told == in_recovery).count(), 1);
        sink.send(in_recovery.clone());
        assert_eq!(source.take_all(Duration::ZERO), [in_recovery]);
    }

    fn unknown(client: usize) -> ProxyEvent {
        ProxyEvent::CancelUnknown {
            client: client as u32,
            secret: Vec::new(),
        }
    }

    #[test]
    fn an_event_is_told_by_its_name() {
        let told = serde_json::to_string(&ProxyEvent::ReloadAsked { by: "admin".to_owned() });
        assert_eq!(told.ok().as_deref(), Some(r#"{"event":"reload_asked","by":"admin"}"#));
    }
}
