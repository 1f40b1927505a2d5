//! Cancels a client's statement, for a cancel request or for the proxy itself.

use std::rc::Rc;

use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_wire::startup::CancelKey;

use crate::client_event::ClientEvent;
use crate::events::ProxyEvent;
use crate::server::{self, CANCEL_WITHIN};
use crate::shard_state::{ServerPool, ShardState};

/// Cancels the statement of the client with this key, on whichever shard it is. Returns only when
/// that is done, because the sender may then start its next statement.
pub async fn cancel_by_key(shard: &Rc<ShardState>, key: &CancelKey) {
    let (done, mut all) = tokio::sync::mpsc::unbounded_channel::<bool>();
    let wanted = key.clone();
    shard.shards.run_on_each(move |shard| {
        let (shard, key, done) = (Rc::clone(shard), wanted.clone(), done.clone());
        crate::task::spawn_local(async move {
            // The receiver is gone if the sender of the request has disconnected.
            let _ = done.send(cancel_on_this_shard(&shard, &key).await);
        });
    });
    let mut is_known = false;
    while let Some(found) = all.recv().await {
        is_known |= found;
    }
    if !is_known {
        shard.sink.send(ProxyEvent::CancelUnknown {
            client: key.pid(),
            secret: key.secret().to_vec(),
        });
    }
}

/// Cancels the statement if the client is on this shard, and returns whether it is.
async fn cancel_on_this_shard(shard: &Rc<ShardState>, key: &CancelKey) -> bool {
    let found = shard.clients.borrow().iter().find_map(|(id, entry)| {
        let fits = CancelKey::new(id.0 as u32, &entry.secret).is_some_and(|own| own == *key);
        fits.then(|| {
            entry.at.is_cancelled.set(true);
            let (pool, events) = (Rc::clone(&entry.pool), entry.events.clone());
            let of_server = entry.at.key.borrow().clone();
            let own_server = entry.replicates.then_some(events);
            (*id, pool, entry.at.server.get(), of_server, own_server)
        })
    });
    let is_here = found.is_some();
    match found {
        // A replication client cancels by itself, since only it knows its server. It may just have
        // left.
        Some((.., Some(events))) => drop(events.send(ClientEvent::Cancelled)),
        Some((client, pool, Some(server), Some(of_server), None)) => {
            cancel_on_server(shard, client, &pool, server, &of_server).await;
        }
        // The statement has not started, because the client has no server.
        Some((client, pool, None, _, None)) => {
            pool.notify_waiter(client, ClientEvent::Cancelled);
            pool.dequeue_client(client);
        }
        _ => (),
    }
    is_here
}

/// Sends a cancel request to a server, if the server still belongs to this client.
pub async fn cancel_on_server(
    shard: &Rc<ShardState>,
    client: ClientId,
    pool: &Rc<ServerPool>,
    server: ServerId,
    key: &CancelKey,
) {
    if !pool.machine.borrow_mut().on_cancel_begin(server, client) {
        return;
    }
    let target = pool.node_of(server).and_then(|node| shard.node_endpoint(node));
    if let Some(target) = target
        && let Err(wrong) = server::send_cancel(&target, key, CANCEL_WITHIN).await
    {
        tracing::warn!("a cancel request failed: {wrong}");
        // The request may still arrive, and must not hit the next client.
        pool.machine.borrow_mut().close_at_checkin(server);
    }
    let acts = pool.machine.borrow_mut().on_cancel_end(server, shard.now_s());
    pool.apply_actions(shard, acts);
}
