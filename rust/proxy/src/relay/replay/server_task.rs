//! Builds the task that works on a server while the client's relay waits.

use std::rc::Rc;

use flightmode_pooler::route::RouteOptions;

use crate::recovery::ServerTask;
use crate::relay::Relay;

pub fn build_task(relay: &Relay, within_s: f64) -> ServerTask {
    ServerTask {
        shard: Rc::clone(&relay.shard),
        pool: Rc::clone(&relay.pool),
        client: relay.id,
        routing: RouteOptions {
            stale_ok: false,
            ..relay.routing
        },
        at: Rc::clone(&relay.at),
        events: relay.events_in.clone(),
        deadline_s: relay.shard.now_s() + within_s,
    }
}
