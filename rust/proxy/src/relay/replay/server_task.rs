//! Builds the task that works on a server while the client's relay waits.

use std::rc::Rc;

use flightmode_pooler::route::Wish;

use crate::recovery::Task;
use crate::relay::Relay;

pub fn task(relay: &Relay, within_s: f64) -> Task {
    Task {
        hub: Rc::clone(&relay.hub),
        pool: Rc::clone(&relay.pool),
        client: relay.id,
        wish: Wish {
            stale_ok: false,
            ..relay.wish
        },
        at: Rc::clone(&relay.at),
        events: relay.events_in.clone(),
        deadline_s: relay.hub.now_s() + within_s,
    }
}
