//! Relays a replication client's bytes to and from a server of its own, without parsing them.
//!
//! Such a client is counted, listed, cancelled and disconnected like any other. Its connection ends
//! with the term, because nobody may replicate from a primary of an old term.

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flightmode_pooler::pool::ClientId;
use flightmode_wire::server::{Authentication, FromServer, TxStatus};
use flightmode_wire::startup::CancelKey;
use tokio::io::{AsyncWriteExt, copy_bidirectional};

use crate::client_event::ClientEvent;
use crate::config::Config;
use crate::inbox;
use crate::login::{LoggedInClient, LoginAttempt};
use crate::login_refusal::ConnectError;
use crate::relay::client_details;
use crate::server::{self, CANCEL_WITHIN, Endpoint, LoginIdentity, ServerConn, connect};
use crate::shard_state::{ClientEntry, ClientStatus, ServerPool, ShardState, refuse_client};

/// Serves a client that is already counted, until a side closes, the term ends, or it is
/// disconnected. `known_by` is its id and its cancel key's secret.
pub async fn serve_replication(
    guest: LoggedInClient,
    shard: &Rc<ShardState>,
    config: &Config,
    pool: Rc<ServerPool>,
    address: Option<SocketAddr>,
    known_by: (ClientId, Vec<u8>),
) {
    let (id, secret) = known_by;
    let own_key = CancelKey::new(id.0 as u32, &secret);
    let (sender, events) = inbox::channel();
    let at = ClientStatus::new(shard.now_s());
    let entry = ClientEntry {
        secret,
        pool: Rc::clone(&pool),
        at: Rc::clone(&at),
        address: address.map_or_default(|address| address.ip().to_string()),
        events: sender,
        about: client_details(&guest, shard, address),
        replicates: true,
    };
    shard.clients.borrow_mut().insert(id, Box::new(entry));
    let who = LoginAttempt::new(address, guest.kind());
    let replica = ReplicationRelay {
        guest,
        pool,
        own_key,
        at,
        events,
        who,
    };
    replica.run(shard, config).await;
    shard.on_client_left(id);
}

struct ReplicationRelay {
    guest: LoggedInClient,
    pool: Rc<ServerPool>,
    own_key: Option<CancelKey>,
    at: Rc<ClientStatus>,
    events: inbox::Receiver<ClientEvent>,
    who: LoginAttempt,
}

impl ReplicationRelay {
    async fn run(mut self, shard: &Rc<ShardState>, config: &Config) {
        let target = match self.wait_for_primary(shard, config).await {
            Ok(found) => found,
            Err(words) => return refuse_client(self.guest.stream, shard, "57P03", &words, &self.who).await,
        };
        let mut terms = shard.term.subscribe();
        let mut server = match connect_dedicated(&self.guest, &self.pool, &target, config).await {
            Ok(server) => server,
            Err(wrong) => {
                let words = wrong.to_string();
                return refuse_client(self.guest.stream, shard, "57P03", &words, &self.who).await;
            }
        };
        let key = server.key.clone();
        self.at.key.borrow_mut().clone_from(&key);
        let (greeting, who) = (self.build_login_reply(&server), self.who.address);
        let guest = &mut self.guest;
        let mut relayed = std::pin::pin!(async {
            guest.stream.write_all(&greeting).await?;
            guest.stream.flush().await?;
            server.stream.write_all(&guest.unread).await?;
            server.stream.flush().await?;
            copy_bidirectional(&mut guest.stream, &mut server.stream).await
        });
        loop {
            tokio::select! {
                ended = &mut relayed => {
                    if let Err(wrong) = ended {
                        tracing::debug!(client = who, "a replication connection ended: {wrong}");
                    }
                    return;
                }
                _ = terms.changed() => {
                    tracing::info!(client = who, "replication ends because the term has ended");
                    return;
                }
                event = self.events.recv() => match event {
                    Some(ClientEvent::Cancelled) => spawn_cancel(target.clone(), key.clone()),
                    // The stream may be inside a message, so no error can be sent.
                    Some(ClientEvent::Leave { at_once: true, words, .. }) => {
                        tracing::info!(client = who, "replication ends: {words}");
                        return;
                    }
                    // Other events do not apply: the stream may end by itself, and can't move.
                    Some(_) => (),
                    None => return,
                },
            }
        }
    }

    /// Waits for a primary, for up to `hold_for_s`. Fails on a timeout, or if the client is told to
    /// leave.
    async fn wait_for_primary(&mut self, shard: &Rc<ShardState>, config: &Config) -> Result<Endpoint, String> {
        let hold_for = Duration::from_secs_f64(config.times.hold_for_s);
        let mut serving = shard.serving.subscribe();
        let mut held = std::pin::pin!(tokio::time::timeout(hold_for, async {
            loop {
                let node = *serving.borrow_and_update();
                let target = node.and_then(|node| shard.node_endpoint(node));
                if target.is_some() || serving.changed().await.is_err() {
                    return target;
                }
            }
        }));
        loop {
            tokio::select! {
                found = &mut held => {
                    let none = "there is no primary to replicate from";
                    return found.ok().flatten().ok_or_else(|| none.to_owned());
                }
                event = self.events.recv() => match event {
                    Some(ClientEvent::Leave { words, .. }) => return Err(words.to_owned()),
                    // Other events do not apply, because nothing is in flight.
                    Some(_) => (),
                    None => return Err("the proxy is shutting down".to_owned()),
                },
            }
        }
    }

    fn build_login_reply(&self, server: &ServerConn) -> Vec<u8> {
        let mut bytes = Vec::new();
        FromServer::Authentication(Authentication::Ok).write(&mut bytes);
        for (name, value) in &*server.reported {
            FromServer::ParameterStatus { name, value }.write(&mut bytes);
        }
        // Send the proxy's cancel key. The server's would bypass the proxy's check.
        if let Some(key) = self.own_key.clone() {
            FromServer::BackendKeyData(key).write(&mut bytes);
        }
        FromServer::ReadyForQuery(TxStatus::Idle).write(&mut bytes);
        bytes
    }
}

fn spawn_cancel(target: Endpoint, key: Option<Rc<CancelKey>>) {
    let Some(key) = key else { return };
    crate::task::spawn_local(async move {
        if let Err(wrong) = server::send_cancel(&target, &key, CANCEL_WITHIN).await {
            tracing::warn!("a cancel request failed: {wrong}");
        }
    });
}

async fn connect_dedicated(
    guest: &LoggedInClient,
    pool: &ServerPool,
    target: &Endpoint,
    config: &Config,
) -> Result<ServerConn, ConnectError> {
    let is_forced = {
        let database = config.database(&guest.database);
        database.is_some_and(|database| database.user.is_some())
    };
    let mut startup = guest.settings.clone();
    startup.push((b"replication".to_vec(), guest.replication.clone().unwrap_or_default()));
    let known = pool.identity.borrow().clone();
    let identity = LoginIdentity {
        credential: if is_forced {
            known.credential
        } else {
            guest.credential.clone()
        },
        startup,
        ..known
    };
    let within = config.times.connect_timeout();
    connect(target, &identity, within, 1).await
}
