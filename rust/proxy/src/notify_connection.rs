//! The server connection that listens on behalf of all clients of a pool.
//!
//! It exists while any client listens. `pooler::listen_pool` decides which commands to send. This
//! module sends them, and passes notifications to the clients' queues (`notify_queue`).
//!
//! Rules
//! - A client's LISTEN goes to its own server only after this connection has the channel (see
//!   `relay::notifications`).
//! - The connection is reopened after a new term, a PAUSE, or a change of its database. Clients
//!   that had a channel are told about the gap.
//! - No wait is unbounded. A client whose channel is not ready in time listens on its own server.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Buf;
use flightmode_pooler::listen_pool::{ChannelStatus, ListenerCommand};
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::topology::NodeId;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer};
use flightmode_wire::server::FromServer;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::net::stream::{read, write};
use crate::notify_queue::{Notification, NotifyQueue};
use crate::server::{self, ServerConn};
use crate::set_queries::write_identifier;
use crate::shard_state::{ServerPool, ShardState};

/// The longest wait of a client for its channel, and of this connection for an answer.
const WITHIN: Duration = Duration::from_secs(5);
/// The first pause between two logins.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest message that this connection accepts, in bytes. No notification is that long.
const LONGEST: usize = 1 << 20;

impl ServerPool {
    /// Subscribes a client to a channel. Its `queue` is woken when the channel is active or
    /// refused.
    pub fn listen(
        self: &Rc<Self>,
        shard: &Rc<ShardState>,
        id: ClientId,
        queue: &Rc<NotifyQueue>,
        name: &[u8],
    ) -> ChannelStatus {
        let subscribers = &self.subscribers;
        let has = subscribers.channels.borrow_mut().subscribe(id, name);
        if has == ChannelStatus::Never {
            return has;
        }
        subscribers.queues.borrow_mut().insert(id, Rc::clone(queue));
        if !subscribers.is_running.replace(true) {
            crate::task::spawn_local(run_listener(Rc::clone(shard), Rc::clone(self)));
        }
        subscribers.changed.notify_one();
        has
    }

    pub fn unlisten(&self, id: ClientId, name: &[u8]) {
        self.subscribers.channels.borrow_mut().unsubscribe(id, name);
        self.subscribers.changed.notify_one();
    }

    /// Asks to wake the client when all earlier notifications have arrived. Returns the value that
    /// `mail.passed` will have then. `None` if there is no connection.
    pub fn request_barrier(&self, id: ClientId, queue: &NotifyQueue) -> Option<u32> {
        self.subscribers.told.at.get()?;
        self.subscribers.channels.borrow_mut().request_barrier(id);
        self.subscribers.changed.notify_one();
        queue.fences.set(queue.fences.get() + 1);
        Some(queue.fences.get())
    }

    /// Removes a client that no longer listens.
    pub fn remove_subscriber(&self, id: ClientId) {
        self.subscribers.channels.borrow_mut().cancel_barriers(id);
        self.subscribers.queues.borrow_mut().remove(&id);
    }
}

/// Keeps a connection open while any client listens.
async fn run_listener(shard: Rc<ShardState>, pool: Rc<ServerPool>) {
    let mut patience = ReconnectTimers::new();
    while pool.subscribers.needs_listener() {
        // Subscribe before the login, so that a term that ends during it is not missed.
        let terms = shard.term.subscribe();
        let Some((node, server)) = log_in(&shard, &pool, &mut patience).await else {
            continue;
        };
        patience = ReconnectTimers::new();
        let why = ListenConnection::new(&shard, &pool, node, server).run(terms).await;
        pool.subscribers.on_connection_lost();
        if pool.subscribers.needs_listener() {
            let (database, user) = (&pool.key.database, &pool.key.user);
            tracing::warn!(database, user, "the LISTEN connection has ended: {why}");
            tokio::time::sleep(PAUSE).await;
        }
    }
    // There is no `await` since the last check, so the next client starts a new task.
    pool.subscribers.is_running.set(false);
}

/// The timers for a connection that can't be opened.
struct ReconnectTimers {
    /// When to refuse the waiting clients.
    until: Instant,
    /// The pause after the next failed login.
    pause: Duration,
}

impl ReconnectTimers {
    fn new() -> Self {
        Self {
            until: Instant::now() + WITHIN,
            pause: PAUSE,
        }
    }
}

/// Tries once to connect to the serving primary. Returns `None`, after a wait, if that is not
/// possible now.
async fn log_in(
    shard: &Rc<ShardState>,
    pool: &Rc<ServerPool>,
    patience: &mut ReconnectTimers,
) -> Option<(NodeId, ServerConn)> {
    let mut serving = shard.serving.subscribe();
    let node = *serving.borrow_and_update();
    let target = node.and_then(|node| shard.node_endpoint(node));
    let is_paused = pool.machine.borrow().is_paused();
    let (Some(node), Some(target), false) = (node, target, is_paused) else {
        tokio::select! {
            _ = serving.changed() => (),
            () = pool.subscribers.changed.notified() => (),
            () = tokio::time::sleep_until(patience.until) => {
                pool.subscribers.refuse_waiting();
                patience.until = Instant::now() + WITHIN;
            }
        }
        return None;
    };
    pool.subscribers.renews.set(false);
    let mut identity = pool.identity.borrow().clone();
    let is_named = |(name, _): &(Vec<u8>, Vec<u8>)| name == b"application_name";
    if !identity.startup.iter().any(is_named) {
        let name = (b"application_name".to_vec(), b"flightmode listener".to_vec());
        identity.startup.push(name);
    }
    let within = shard.config().times.connect_timeout();
    match server::connect(&target, &identity, within, 1).await {
        Ok(server) => Some((node, server)),
        Err(wrong) => {
            tracing::warn!(
                node = shard.node_name(node),
                database = pool.key.database,
                user = pool.key.user,
                "could not open the LISTEN connection: {wrong}"
            );
            pool.subscribers.refuse_waiting();
            tokio::time::sleep(patience.pause).await;
            patience.pause = (patience.pause * 2).min(WITHIN);
            None
        }
    }
}

/// One connection, from its login to its end.
struct ListenConnection<'a> {
    shard: &'a Rc<ShardState>,
    pool: &'a Rc<ServerPool>,
    server: ServerConn,
    /// The current command has failed, and its `ReadyForQuery` has not come yet.
    is_refused: bool,
    /// The initial SET is not answered yet.
    is_new: bool,
}

impl<'a> ListenConnection<'a> {
    fn new(shard: &'a Rc<ShardState>, pool: &'a Rc<ServerPool>, node: NodeId, server: ServerConn) -> Self {
        let pid = server.key.as_ref().map_or(0, |key| key.pid());
        pool.subscribers.told.at.set(Some((node, pid, shard.now_s())));
        Self {
            shard,
            pool,
            server,
            is_refused: false,
            is_new: true,
        }
    }

    /// Runs the connection until it ends, and returns the reason.
    async fn run(mut self, mut terms: watch::Receiver<u64>) -> String {
        let pool = self.pool;
        // The connection is idle between notifications. Servers before 14 do not have this setting.
        self.send_query(b"SET idle_session_timeout = 0");
        // When the wait for an answer began, or the server last sent something.
        let (mut heard, mut was_asked) = (Instant::now(), true);
        loop {
            self.send_commands();
            if !pool.subscribers.needs_listener() {
                return self.terminate("no client is listening").await;
            }
            if pool.machine.borrow().is_paused() {
                return self.terminate("paused").await;
            }
            if pool.subscribers.renews.take() {
                return self.terminate("the settings have changed").await;
            }
            let is_asked = self.is_new || pool.subscribers.channels.borrow().awaits_answer();
            if !was_asked {
                heard = Instant::now();
            }
            was_asked = is_asked;
            tokio::select! {
                ended = poll_fn(|cx| self.poll(cx)) => {
                    if let Some(why) = ended {
                        return why;
                    }
                    heard = Instant::now();
                }
                () = pool.subscribers.changed.notified() => (),
                _ = terms.changed() => return self.terminate("the term has ended").await,
                () = tokio::time::sleep_until(heard + WITHIN), if is_asked => {
                    return "the server does not answer".to_owned();
                }
            }
            if let Some(why) = self.handle_messages() {
                return why;
            }
            // Let the clients take their notifications before reading more, because their queues
            // are bounded.
            tokio::task::yield_now().await;
        }
    }

    /// Ready when data have arrived, or with the reason why the connection has ended.
    fn poll(&mut self, cx: &mut Context) -> Poll<Option<String>> {
        let server = &mut self.server;
        if let Err(wrong) = write(&mut server.stream, &mut server.unsent, cx) {
            return Poll::Ready(Some(wrong.to_string()));
        }
        match read(&mut server.stream, &mut server.unread, cx) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Ok(0)) => Poll::Ready(Some("the server closed it".to_owned())),
            Poll::Ready(Ok(_)) => Poll::Ready(None),
            Poll::Ready(Err(wrong)) => Poll::Ready(Some(wrong.to_string())),
        }
    }

    fn send_query(&mut self, sql: &[u8]) {
        let mut bytes = Vec::new();
        FromClient::Query(sql).write(&mut bytes);
        self.server.unsent.extend_from_slice(&bytes);
    }

    fn send_commands(&mut self) {
        let commands = self.pool.subscribers.channels.borrow_mut().take_commands();
        for command in commands {
            let (word, channel) = match &command {
                ListenerCommand::Listen(channel) => (&b"LISTEN "[..], channel),
                ListenerCommand::Unlisten(channel) => (&b"UNLISTEN "[..], channel),
                ListenerCommand::Nothing => {
                    self.send_query(b"");
                    continue;
                }
            };
            let mut sql = word.to_vec();
            write_identifier(channel, &mut sql);
            self.send_query(&sql);
        }
    }

    /// Handles the received messages. Returns a reason if the connection must end.
    fn handle_messages(&mut self) -> Option<String> {
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let mut unread = std::mem::take(&mut self.server.unread);
        let ended = loop {
            let frame = match rules.peek_header(&unread) {
                Ok(Some(frame)) if frame.len <= unread.len() => frame,
                Ok(Some(frame)) if frame.len > LONGEST => break Some("a message is too long".to_owned()),
                Ok(_) => break None,
                Err(wrong) => break Some(wrong.to_string()),
            };
            let message = &unread[..frame.len];
            let ended = match FromServer::read(frame.tag, &message[HEADER..]) {
                Ok(said) => self.on_message(&said, message),
                Err(wrong) => Some(wrong.to_string()),
            };
            unread.advance(frame.len);
            if ended.is_some() {
                break ended;
            }
        };
        self.server.unread = unread;
        ended
    }

    fn on_message(&mut self, said: &FromServer, bytes: &[u8]) -> Option<String> {
        let subscribers = &self.pool.subscribers;
        match said {
            FromServer::Notification { pid, channel, .. } => {
                let note = Notification::new(*pid, channel, bytes);
                subscribers.on_notification(&note, self.shard.is_short_of_memory());
            }
            FromServer::ReadyForQuery(_) => {
                let refused = std::mem::take(&mut self.is_refused);
                if !std::mem::take(&mut self.is_new) {
                    subscribers.on_answer(refused);
                }
            }
            FromServer::Error(report) => {
                let code = report.sqlstate().unwrap_or("XX000");
                // LISTEN fails in recovery, which ends soon. So reconnect instead of refusing the
                // channel.
                if report.is_fatal() || code == "25006" {
                    return Some(code.to_owned());
                }
                self.is_refused = true;
            }
            _ => (),
        }
        None
    }

    /// Sends Terminate, and returns `why`.
    async fn terminate(mut self, why: &str) -> String {
        let mut bytes = Vec::new();
        FromClient::Terminate.write(&mut bytes);
        self.server.unsent.extend_from_slice(&bytes);
        let server = &mut self.server;
        // The server may already be gone.
        poll_fn(|cx| Poll::Ready(write(&mut server.stream, &mut server.unsent, cx).is_ok())).await;
        why.to_owned()
    }
}
