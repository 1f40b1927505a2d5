//! Connects a relay to its server's `recorder`.
//!
//! Each submodule uses only those before it:
//!
//! - `server_task`: builds the task that borrows a client's server
//! - `catalog_lookup`: lends the server to a task that reads the catalog
//! - `start_recovery`: hands a unit whose server is lost to `recovery`
//! - `sample_coverage`: judges some units for `SHOW REPLAY`

mod catalog_lookup;
mod sample_coverage;
mod server_task;
mod start_recovery;

use flightmode_pooler::session::FastRequest;

use super::{Phase, Relay};
use crate::recorder::Recorder;
pub use catalog_lookup::{check_reread, on_client_input, PendingReread};
pub use start_recovery::{on_server_died, on_socket_error, on_task_done, spawn_recovery, take_interrupted_unit};

/// The recorder of the client's server. The proxy's own queries before a unit are not recorded.
pub fn active_recorder(phase: &mut Phase) -> Option<&mut Recorder> {
    let held = phase.server_mut().filter(|held| !held.is_in_setup())?;
    held.server.recorder.as_deref_mut()
}

/// Whether the proxy keeps a request of the client back. Its socket is not read then, so that the
/// request still runs if the client hangs up, as it would without a proxy.
pub fn holds_requests(relay: &Relay) -> bool {
    catalog_lookup::is_looking_up(relay) && relay.source.has_whole_message()
}

/// Records and sends a request on the fast path.
pub fn send_round(relay: &mut Relay, said: &[u8], plain: &FastRequest) {
    let Some(server) = relay.phase.server_mut().map(|held| &mut *held.server) else {
        return;
    };
    if let Some(recorder) = &mut server.recorder {
        recorder.on_sent(said, relay.session.settings().shared_values());
        relay.pool.replay.share_position(server);
        server.track_commit(relay.session.round_commit_kind(plain));
    }
    server.send(said);
}

/// Ends the exchange, or the whole unit, if no reply is outstanding.
pub fn end_exchange_if_idle(relay: &mut Relay) {
    let replies = relay.session.replies();
    if replies.is_running() || relay.phase.has_round() {
        return;
    }
    let is_over = replies.can_release_server();
    let Some(one) = active_recorder(&mut relay.phase).filter(|one| !one.recording.is_empty()) else {
        return;
    };
    let was_tracked = one.commit.take().is_some();
    one.recording.end_exchange();
    if !is_over {
        return;
    }
    if let Some(weight) = relay.pool.replay.sample_unit() {
        sample_coverage::record_coverage(relay, was_tracked, weight);
    }
    if let Some(one) = active_recorder(&mut relay.phase) {
        one.recording.clear();
    }
}
