//! Cancels a client's statement, for a cancel request or for the proxy itself.

use std::rc::Rc;

use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_wire::startup::CancelKey;

use crate::client_event::Event;
use crate::events::Happened;
use crate::hub::{Hub, PoolOf};
use crate::server::{self, CANCEL_WITHIN};

/// Cancels the statement of the client with this key, on whichever shard it is. Returns only when
/// that is done, because the sender may then start its next statement.
pub async fn cancel(hub: &Rc<Hub>, key: &CancelKey) {
    let (done, mut all) = tokio::sync::mpsc::unbounded_channel::<bool>();
    let wanted = key.clone();
    hub.shards.each(move |hub| {
        let (hub, key, done) = (Rc::clone(hub), wanted.clone(), done.clone());
        tokio::task::spawn_local(async move {
            // The receiver is gone if the sender of the request has disconnected.
            let _ = done.send(cancel_here(&hub, &key).await);
        });
    });
    let mut is_known = false;
    while let Some(found) = all.recv().await {
        is_known |= found;
    }
    if !is_known {
        hub.sink.tell(Happened::CancelUnknown {
            client: key.pid(),
            secret: key.secret().to_vec(),
        });
    }
}

/// Cancels the statement if the client is on this shard, and returns whether it is.
async fn cancel_here(hub: &Rc<Hub>, key: &CancelKey) -> bool {
    let found = hub.clients.borrow().iter().find_map(|(id, entry)| {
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
        Some((.., Some(events))) => drop(events.send(Event::Cancelled)),
        Some((client, pool, Some(server), Some(of_server), None)) => {
            strike(hub, client, &pool, server, &of_server).await;
        }
        // The statement has not started, because the client has no server.
        Some((client, pool, None, _, None)) => {
            pool.tell(client, Event::Cancelled);
            pool.leave(client);
        }
        _ => (),
    }
    is_here
}

/// Sends a cancel request to a server, if the server still belongs to this client.
pub async fn strike(
    hub: &Rc<Hub>,
    client: ClientId,
    pool: &Rc<PoolOf>,
    server: ServerId,
    key: &CancelKey,
) {
    if !pool.machine.borrow_mut().cancel_begins(server, client) {
        return;
    }
    let target = pool.node_of(server).and_then(|node| hub.target_of(node));
    if let Some(target) = target {
        if let Err(wrong) = server::cancel(&target, key, CANCEL_WITHIN).await {
            tracing::warn!("a cancel request failed: {wrong}");
            // The request may still arrive, and must not hit the next client.
            pool.machine.borrow_mut().close_after(server);
        }
    }
    let acts = pool.machine.borrow_mut().cancel_ends(server, hub.now_s());
    pool.carry_out(hub, acts);
}
