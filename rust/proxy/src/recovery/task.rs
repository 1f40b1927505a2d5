//! Gets and watches a server for a client, while the client's relay waits.

use std::future::Future;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_pooler::route::RouteOptions;

use crate::client_event::{ClientEvent, GrantedServer, TaskFailure};
use crate::inbox;
use crate::shard_state::{ClientStatus, ServerPool, ShardState};

/// How often a waiting task looks at its server, its client and the clock.
pub const TICK: Duration = Duration::from_millis(20);

/// The client for which a task works.
pub struct ServerTask {
    pub shard: Rc<ShardState>,
    pub pool: Rc<ServerPool>,
    pub client: ClientId,
    pub routing: RouteOptions,
    pub at: Rc<ClientStatus>,
    pub events: inbox::Sender<ClientEvent>,
    pub deadline_s: f64,
}

impl ServerTask {
    /// Sends the client its server. If it has left, the server is closed.
    pub fn return_server(&self, result: Result<GrantedServer, TaskFailure>) {
        if let Err(ClientEvent::Returned(Ok(granted))) = self.events.send(ClientEvent::Returned(result)) {
            self.pool.remove_lost(&self.shard, granted.id);
        }
    }

    /// Runs `work` until it ends, the pool drops its server, or the deadline has passed.
    pub async fn run_until_lost<T>(&self, id: ServerId, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        let watch = async {
            while self.pool.node_of(id).is_some() && self.shard.now_s() < self.deadline_s {
                tokio::time::sleep(TICK).await;
            }
        };
        let done = tokio::select! {
            done = work => done?,
            () = watch => return Err(io::ErrorKind::TimedOut.into()),
        };
        let is_there = self.pool.node_of(id).is_some();
        is_there.then_some(done).ok_or(io::ErrorKind::TimedOut.into())
    }

    /// Returns when the client has left.
    pub async fn wait_for_client_exit(&self) {
        while !self.events.is_closed() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Waits for a server on the primary. `None` after the deadline or a cancel request, or if the
    /// client has left.
    ///
    /// It goes first in the queue. The others may wait for locks of the lost backend, which only
    /// this task ends.
    pub async fn acquire_server(&self) -> Option<GrantedServer> {
        let (sender, mut events) = inbox::channel();
        let wait_s = self.deadline_s - self.shard.now_s();
        if wait_s <= 0.0 || self.events.is_closed() {
            return None;
        }
        let (shard, client) = (&self.shard, self.client);
        let mut granted = self.pool.checkout(shard, client, &sender, self.routing, wait_s);
        self.pool.machine.borrow_mut().move_to_queue_front(client);
        while granted.is_none() {
            match tokio::time::timeout(TICK, events.recv()).await {
                Ok(Some(ClientEvent::Granted(found))) => granted = Some(found),
                Ok(Some(ClientEvent::Ahead(_))) => (),
                Err(_) if !self.events.is_closed() || !events.is_empty() => (),
                _ => {
                    self.pool.dequeue_client(client);
                    return None;
                }
            }
        }
        granted
    }
}
