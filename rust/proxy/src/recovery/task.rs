//! Gets and watches a server for a client, while the client's relay waits.

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_pooler::route::Wish;

use crate::client_event::{Event, Failed, Granted};
use crate::hub::{Hub, PoolOf, Whereabouts};
use crate::inbox;

/// How often a waiting task looks at its server, its client and the clock.
pub const TICK: Duration = Duration::from_millis(20);

/// The client for which a task works.
pub struct Task {
    pub hub: Rc<Hub>,
    pub pool: Rc<PoolOf>,
    pub client: ClientId,
    pub wish: Wish,
    pub at: Rc<Whereabouts>,
    pub events: inbox::Sender<Event>,
    pub deadline_s: f64,
}

impl Task {
    /// Sends the client its server. If it has left, a server that `is_clean` returns to the pool.
    pub fn give(&self, result: Result<Granted, Failed>, is_clean: bool) {
        if let Err(Event::Returned(Ok(granted))) = self.events.send(Event::Returned(result)) {
            if is_clean {
                self.pool.checkin(&self.hub, granted.id, granted.server);
            } else {
                self.pool.lost(&self.hub, granted.id);
            }
        }
    }

    /// Runs `work` until it ends, the pool drops its server, or the deadline has passed.
    pub async fn watched<T>(
        &self,
        id: ServerId,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let watch = async {
            while self.pool.node_of(id).is_some() && self.hub.now_s() < self.deadline_s {
                tokio::time::sleep(TICK).await;
            }
        };
        let done = tokio::select! {
            done = work => done?,
            () = watch => return Err(io::ErrorKind::TimedOut.into()),
        };
        let is_there = self.pool.node_of(id).is_some();
        is_there
            .then_some(done)
            .ok_or(io::ErrorKind::TimedOut.into())
    }

    /// Returns when the client has left.
    pub async fn is_abandoned(&self) {
        while !self.events.is_closed() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Waits for a server on the primary. `None` after the deadline or a cancel request, or if the
    /// client has left.
    ///
    /// It goes first in the queue. The others may wait for locks of the lost backend, which only
    /// this task ends.
    pub async fn server(&self) -> Option<Granted> {
        let (sender, mut events) = inbox::inbox();
        let wait_s = self.deadline_s - self.hub.now_s();
        if wait_s <= 0.0 || self.events.is_closed() {
            return None;
        }
        let (hub, client) = (&self.hub, self.client);
        let mut granted = self.pool.checkout(hub, client, &sender, self.wish, wait_s);
        self.pool.machine.borrow_mut().put_first(client);
        while granted.is_none() {
            match tokio::time::timeout(TICK, events.recv()).await {
                Ok(Some(Event::Granted(found))) => granted = Some(found),
                Ok(Some(Event::Ahead(_))) => (),
                Err(_) if !self.events.is_closed() || !events.is_empty() => (),
                _ => {
                    self.pool.leave(client);
                    return None;
                }
            }
        }
        granted
    }
}
