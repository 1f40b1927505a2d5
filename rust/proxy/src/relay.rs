//! Relays one client's messages to its current server, and the server's replies back.
//!
//! The state machines in `pooler` decide; this module moves the bytes. One future waits for
//! everything at once: both sockets, both directions, the shard's events and the clock. So a side
//! that does not read blocks only itself, and the proxy buffers at most `buffer` bytes for it.

mod abandon_server;
mod apply_settings;
mod check_baseline;
mod count_errors;
mod disconnect;
mod exchange;
mod hangup;
mod invalidate;
mod limits;
mod notifications;
mod phase;
mod plain_server;
mod read_only_error;
mod replay;
mod retry_read;
mod server_lost;
mod server_terminated;
mod session_state;
mod startup;
mod takeover;

use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use flightmode_pooler::hold::hold_timeout_error;
use flightmode_pooler::pool::{ClientId, ServerId};
use flightmode_pooler::route::RouteOptions;
use flightmode_pooler::session::Session;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};
use tokio::task::coop::poll_proceed;

use crate::client_event::{ClientEvent, GrantedServer};
use crate::client_reader::ClientReader;
use crate::inbox;
use crate::liveness::{has_hung_up, is_client_lost, is_server_lost};
use crate::net::buffers::release_buffer;
use crate::net::stream::{Stream, read, write};
use crate::prepared::ClientStatements;
use crate::shard_state::{ClientStatus, ServerPool, ShardState};
use exchange::PendingRound;
pub use notifications::{GapPolicy, ServerListens, Subscriber};
pub use phase::{AccessMode, HeldServer, Phase, ServerWait, ServerWork, Timer, UnconfirmedCommit};
pub use server_terminated::TerminatedSession;
pub use startup::{client_details, create_relay};
pub use takeover::{LoginGuard, check_state, unpack_client};

/// One client's connection and its state. See the module documentation.
pub struct Relay {
    pub id: ClientId,
    pub shard: Rc<ShardState>,
    pub pool: Rc<ServerPool>,
    pub stream: Stream,
    pub source: ClientReader,
    pub to_client: BytesMut,
    pub session: Session,
    pub statements: ClientStatements,
    pub routing: RouteOptions,
    pub phase: Phase,
    pub rest: PollState,
    /// Since when the client has been held, and how long it was already held for the same
    /// statement. A second fault does not renew its budget.
    pub held_since_s: Option<f64>,
    pub was_held_s: f64,
    /// When the client last sent something.
    pub heard_s: f64,
    hangup_check: Option<hangup::HangupCheck>,
    /// How often the current statement hit a stale plan.
    pub stale_plans: u32,
    /// How often the current statement was rerun because its server was lost.
    pub reruns: u32,
    /// The read that waits for its rerun may already have acted outside the database.
    pub read_may_have_acted: bool,
    /// Whether a server has confirmed that it would accept the client's login (see `check_baseline`).
    pub is_admitted: bool,
    /// The server that the client used last.
    pub last_server: Option<ServerId>,
    pub at: Rc<ClientStatus>,
    pub events_in: inbox::Sender<ClientEvent>,
    pub events: inbox::Receiver<ClientEvent>,
    /// Bytes buffered for this client, as last reported to the shard.
    pub kept: usize,
    /// The error that disconnects the client, sent once it is between two transactions.
    pub farewell: Option<(&'static str, &'static str)>,
    /// Set if the client gets notifications through its pool's listener.
    pub subscriber: Option<Box<Subscriber>>,
    pub on_gap: GapPolicy,
}

/// Whether the relay has polled its sockets since it was last woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PollState {
    Awake,
    Asleep,
}

enum WakeReason {
    FromClient,
    FromServer,
    ClientGone,
    ServerGone,
    Event(ClientEvent),
    Wrote,
    Rested,
    TimedOut,
}

impl Relay {
    /// Runs until the client leaves or the proxy disconnects it.
    #[expect(
        clippy::manual_async_fn,
        reason = "an async fn keeps room for its argument twice, and idle clients are many"
    )]
    pub fn run(mut self) -> impl Future<Output = ()> {
        async move {
            let shard = Rc::clone(&self.shard);
            let mut goes_on = {
                let _standing = shard.clock.freeze();
                self.process_ready_work()
            };
            while goes_on {
                let woken = poll_fn(|cx| self.poll(cx)).await;
                let _standing = shard.clock.freeze();
                goes_on = self.on_wakeup(woken) && self.process_ready_work();
            }
            self.clean_up_client();
        }
    }

    /// Does all work that is possible without waiting. Returns whether the relay continues.
    fn process_ready_work(&mut self) -> bool {
        self.process_server_output();
        replay::end_exchange_if_idle(self);
        self.process_client_input();
        if self.phase.has_round() {
            // Only the round's answer is still to come.
            return true;
        }
        self.release_server();
        if self.subscriber.is_some() {
            self.send_notifications();
        }
        self.enforce_limits();
        !((self.phase.is_ending() && self.is_flushed()) || self.try_hand_over())
    }

    /// Whether all output for the client has been written to its socket.
    fn is_flushed(&self) -> bool {
        self.to_client.is_empty() && !self.stream.has_buffered_tls()
    }

    /// Handles a wake-up. Returns whether the client is still connected.
    fn on_wakeup(&mut self, woken: WakeReason) -> bool {
        if !matches!(woken, WakeReason::FromServer) {
            self.leave_fast_path();
        }
        match woken {
            WakeReason::FromClient => self.heard_s = self.shard.now_s(),
            WakeReason::FromServer => self.at.activity.on_answer(self.shard.now_s()),
            WakeReason::Wrote => (),
            WakeReason::ClientGone => {
                self.count_hangup();
                return false;
            }
            WakeReason::TimedOut => return false,
            WakeReason::Rested => self.on_setup_timer(),
            WakeReason::ServerGone => replay::on_socket_error(self),
            WakeReason::Event(ClientEvent::Doubt) if self.stream.as_tcp().is_some_and(is_client_lost) => return false,
            WakeReason::Event(event) => self.on_event(event),
        }
        true
    }

    pub fn buffer_limit(&self) -> usize {
        self.shard.config.borrow().limits.buffer
    }

    fn poll(&mut self, cx: &mut Context) -> Poll<WakeReason> {
        // A client and server that are always busy must yield the shard to others now and then.
        ready!(poll_proceed(cx)).made_progress();
        if std::mem::replace(&mut self.rest, PollState::Awake) == PollState::Asleep
            && let Some(woken) = self.try_fast_read()
        {
            return Poll::Ready(woken);
        }
        if let Poll::Ready(woken) = self.poll_writes(cx) {
            return Poll::Ready(woken);
        }
        if let Poll::Ready(Some(event)) = self.events.poll_recv(cx) {
            return Poll::Ready(WakeReason::Event(event));
        }
        let (limit, stalled) = (self.buffer_limit(), self.must_pause_reading());
        let reads_client = !stalled && self.wants_client_input(limit);
        if let Some(woken) = self.poll_timers(cx).or_else(|| self.poll_hangup(reads_client, cx)) {
            return Poll::Ready(woken);
        }
        if let Some(held) = self.phase.server_mut()
            && self.to_client.len() < limit
            && !stalled
        {
            match read(&mut held.server.stream, &mut held.server.unread, cx) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(WakeReason::ServerGone),
                Poll::Ready(Ok(_)) => return Poll::Ready(WakeReason::FromServer),
                Poll::Pending => (),
            }
        }
        if reads_client {
            match read(&mut self.stream, &mut self.source.unread, cx) {
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(WakeReason::ClientGone),
                Poll::Ready(Ok(length)) => {
                    self.pool.counts.on_received(length);
                    return Poll::Ready(WakeReason::FromClient);
                }
                Poll::Pending => (),
            }
        }
        release_buffer(&mut self.source.unread);
        release_buffer(&mut self.to_client);
        self.rest = PollState::Asleep;
        Poll::Pending
    }

    fn wants_client_input(&self, limit: usize) -> bool {
        self.source.wants_more(limit) && self.has_buffer_room(limit) && !self.phase.is_ending()
    }

    /// Polls the timer of the current phase, if it has one.
    fn poll_timers(&mut self, cx: &mut Context) -> Option<WakeReason> {
        let (timer, woken) = match &mut self.phase {
            Phase::Ending(patience) => {
                let patience = patience.get_or_insert_with(|| start_timer(FAREWELL));
                (patience, WakeReason::TimedOut)
            }
            Phase::Serving(HeldServer {
                work: ServerWork::Settling(timer),
                ..
            }) => (timer, WakeReason::Rested),
            _ => return None,
        };
        timer.as_mut().poll(cx).is_ready().then_some(woken)
    }

    fn poll_writes(&mut self, cx: &mut Context) -> Poll<WakeReason> {
        let has_unsent = |held: &HeldServer| !held.server.is_flushed();
        let is_ending = self.phase.is_ending();
        if self.is_flushed() && !is_ending && !self.phase.server().is_some_and(has_unsent) {
            return Poll::Pending;
        }
        let (length, limit) = (self.to_client.len(), self.buffer_limit());
        let was_full = length >= limit;
        if write(&mut self.stream, &mut self.to_client, cx).is_err() {
            // A client may send its last requests and leave. They still run, unless one is slow (see `hangup`).
            if !self.source.has_terminate() || is_ending {
                return Poll::Ready(WakeReason::ClientGone);
            }
            self.to_client.clear();
        }
        self.pool.counts.on_sent(length - self.to_client.len());
        let mut wrote = is_ending && self.is_flushed();
        wrote |= was_full && self.to_client.len() < limit;
        let is_corked = self.subscriber.as_ref().is_some_and(|one| one.holds_requests());
        if let Some(held) = self.phase.server_mut().filter(|_| !is_corked) {
            let server = &mut *held.server;
            let (had, had_sent) = (server.unsent.len(), server.is_flushed());
            if write(&mut server.stream, &mut server.unsent, cx).is_err() {
                return Poll::Ready(WakeReason::ServerGone);
            }
            // A finished write may free the server, or make room for more data.
            let has = server.unsent.len();
            let is_done = !had_sent && server.is_flushed();
            let in_round = matches!(held.work, ServerWork::Round(_));
            wrote |= is_done && !in_round && self.session.may_release_server();
            // Data after a long message is already buffered, and nothing else would wake us.
            wrote |= had >= limit && has < limit;
        }
        if wrote {
            Poll::Ready(WakeReason::Wrote)
        } else {
            Poll::Pending
        }
    }

    // ------------------------------------------------------------------ servers come and go

    /// Requests a server. If one is available, the client has it when this returns.
    pub fn request_server(&mut self) {
        if let Some(granted) = self.check_out() {
            self.on_granted(granted);
        }
    }

    /// Requests a server, which always arrives as an event.
    pub fn queue_for_server(&mut self) {
        if let Some(granted) = self.check_out() {
            // The send can't fail: this relay owns the receiver.
            let _ = self.events_in.send(ClientEvent::Granted(granted));
        }
    }

    /// Asks the pool for a server. Does nothing unless the client is idle, so it never asks twice.
    fn check_out(&mut self) -> Option<GrantedServer> {
        if !matches!(self.phase, Phase::Idle) {
            return None;
        }
        let now_s = self.shard.now_s();
        self.phase = Phase::Waiting(ServerWait {
            since_s: now_s,
            absent_s: None,
        });
        self.at.activity.on_waiting(now_s);
        self.at.is_worker.set(self.routing.is_worker);
        let is_first = self.held_since_s.is_none();
        let since_s = *self.held_since_s.get_or_insert(now_s - self.was_held_s);
        let wait_s = since_s + self.hold_budget_s() - now_s;
        // The budget is spent. The pool would grant a server at once, which would fail like the
        // previous ones.
        if wait_s <= 0.0 && now_s > since_s {
            self.on_wait_timeout();
            return None;
        }
        let pool = Rc::clone(&self.pool);
        let granted = pool.checkout(&self.shard, self.id, &self.events_in, self.routing, wait_s);
        if let (None, true, Phase::Waiting(waiting)) = (&granted, is_first, &mut self.phase) {
            waiting.absent_s = Some(pool.machine.borrow().outage_s(now_s));
        }
        granted
    }

    fn hold_budget_s(&self) -> f64 {
        let hold_for_s = self.shard.config.borrow().times.hold_for_s;
        match self.pool.query_wait_s.get() {
            own if own > 0.0 => own.min(hold_for_s),
            _ => hold_for_s,
        }
    }

    fn on_event(&mut self, event: ClientEvent) {
        if self.phase.is_ending() {
            // A client that is ending needs nothing more.
            return self.discard_event(event);
        }
        match event {
            ClientEvent::Granted(granted) => self.on_granted(granted),
            ClientEvent::Returned(result) => replay::on_task_done(self, result),
            ClientEvent::Void(id) => {
                if self.phase.server().is_some_and(|held| held.id == id) {
                    replay::on_server_died(self, false);
                }
            }
            ClientEvent::Doubt => {
                self.record_progress();
                let stream = self.phase.server().map(|held| &held.server.stream);
                if stream.and_then(Stream::as_tcp).is_some_and(is_server_lost) {
                    replay::on_server_died(self, true);
                }
            }
            ClientEvent::Expired => self.on_wait_timeout(),
            ClientEvent::Ahead(ahead) => {
                let words = format!("waiting for a server, behind {ahead} others");
                ErrorFields::new("NOTICE", "01000", &words).write_notice(&mut self.client_output());
            }
            ClientEvent::Refused => {
                self.fail_request("53300", "too many clients are waiting for a server");
            }
            // The client is already logged in. It moves at the end of this turn, if it can.
            ClientEvent::Move => (),
            ClientEvent::Denied(sqlstate, words) => self.on_login_denied(&sqlstate, &words),
            ClientEvent::LoginFailed(failure) => self.on_login_failed(&failure),
            ClientEvent::Judged(goes_on) => self.on_server_checked(goes_on),
            ClientEvent::Listener => self.on_listener_event(),
            ClientEvent::Cancelled => {
                self.fail_request("57014", "canceling statement due to user request");
            }
            ClientEvent::Overdue => self.on_overdue(),
            ClientEvent::Leave {
                sqlstate,
                words,
                at_once,
            } => self.on_disconnect_order(sqlstate, words, at_once),
        }
    }

    /// Drops an event. A granted server goes back to the pool.
    fn discard_event(&self, event: ClientEvent) {
        match event {
            ClientEvent::Granted(GrantedServer { id, server, .. }) => {
                self.pool.checkin(&self.shard, id, server);
            }
            ClientEvent::Returned(Ok(GrantedServer { id, .. })) => {
                self.pool.remove_lost(&self.shard, id);
            }
            _ => (),
        }
    }

    fn client_output(&mut self) -> OutputGuard<'_> {
        OutputGuard {
            bytes: Vec::new(),
            to: &mut self.to_client,
        }
    }

    fn on_granted(&mut self, granted: GrantedServer) {
        let (id, mut server, stale_s) = (granted.id, granted.server, granted.stale_s);
        let waited_s = self.end_wait();
        if waited_s > 0.0 && self.stream.socket().is_some_and(has_hung_up) {
            // The client has given up, and may have sent the same statement again elsewhere.
            self.count_hangup();
            self.pool.checkin(&self.shard, id, server);
            return self.end_session();
        }
        // Workers wait by design, and these waits raise alarms.
        if !self.routing.is_worker {
            self.pool.counts.on_waited(waited_s);
        }
        self.shard.record_hold(waited_s, true);
        let is_usable = server.is_usable();
        if !is_usable && server.may_have_crashed() {
            self.pool.suspect_crash(&self.shard);
        }
        if !is_usable || self.pool.node_of(id).is_none() {
            // The server closed while idle, or a new term began since the grant. Nothing was sent,
            // so the client gets no error.
            self.pool.remove_lost(&self.shard, id);
            self.end_hold();
            self.request_server();
            return;
        }
        if let Some(values) = self.missing_login_values(&server) {
            return self.log_in_again(GrantedServer { id, server, stale_s }, values);
        }
        if let Some(lag_s) = stale_s {
            let words = format!("there is no primary: the data are {lag_s:.1} s old");
            ErrorFields::new("NOTICE", "01000", &words).write_notice(&mut self.client_output());
        }
        self.at.attach_server(id, &server);
        self.session.on_reapplied();
        server.state.changed.clear();
        let is_anothers = self.is_anothers(id, &server);
        server.has_new_client |= is_anothers && server.library.is_some();
        // Without the library, it may have state that nobody has reported.
        let resets = is_anothers && server.library.is_none();
        if resets {
            server.settings = Rc::default();
            server.prepared.clear();
        }
        let mut changes = self.session.changes_for_server(&server.settings);
        let mut right = AccessMode::Writes;
        if self.source.is_rerun_read_only() {
            right = AccessMode::OnlyReads;
            changes.push(self.make_read_only(id));
        }
        changes.extend(self.build_guard(&server));
        let mut held = HeldServer::new(id, server, right, stale_s.is_some());
        held.undoes = resets || changes.iter().any(|(_, value)| value.is_none());
        // This includes a refused value. Else `adopt_state` would take its absence for a RESET.
        held.server.settings = Rc::clone(self.session.settings().shared_values());
        self.phase = Phase::Serving(held);
        self.begin_server_setup(&changes, resets);
    }

    /// Returns the server to the pool, unless something binds it to this client.
    fn release_server(&mut self) {
        let is_open = |held: &HeldServer| matches!(held.work, ServerWork::Open);
        if !self.phase.server().is_some_and(is_open) || self.try_recheck_pins() {
            return;
        }
        if !self.may_release_server() || self.source.has_whole_message() || self.try_send_unlisten() {
            return;
        }
        self.was_held_s = 0.0;
        self.check_in();
    }

    /// Whether another client could use the server now, possibly after an UNLISTEN.
    fn may_release_server(&self) -> bool {
        let is_free =
            self.session.may_release_server() && !self.session.has_unchecked_calls() && !self.source.is_mid_message();
        let is_open = |held: &HeldServer| matches!(held.work, ServerWork::Open) && held.is_drained();
        is_free && self.phase.server().is_some_and(is_open) && !self.session.settings().needs_reapply()
    }

    fn check_in(&mut self) {
        let Some(mut held) = self.phase.take_server() else {
            return;
        };
        self.at.detach_server();
        self.session.on_checked_in();
        if !held.is_drained() || !self.session.replies().can_release_server() {
            // The next client would get what this server still sends.
            return self.pool.remove_lost(&self.shard, held.id);
        }
        self.last_server = Some(held.id);
        held.server.last_client = Some(self.id);
        let values = self.session.settings().shared_values();
        if !Rc::ptr_eq(&held.server.settings, values) && held.server.settings != *values {
            held.server.settings = Rc::clone(values);
        }
        let pool = Rc::clone(&self.pool);
        pool.checkin(&self.shard, held.id, held.server);
    }
}

/// A `Vec` whose bytes are appended to the client's output when it is dropped.
struct OutputGuard<'a> {
    bytes: Vec<u8>,
    to: &'a mut BytesMut,
}

impl std::ops::Deref for OutputGuard<'_> {
    type Target = Vec<u8>;
    fn deref(&self) -> &Vec<u8> {
        &self.bytes
    }
}

impl std::ops::DerefMut for OutputGuard<'_> {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }
}

impl Drop for OutputGuard<'_> {
    fn drop(&mut self) {
        self.to.extend_from_slice(&self.bytes);
    }
}

fn start_timer(how_long: Duration) -> Timer {
    Box::pin(tokio::time::sleep(how_long))
}

/// A read that has lost this many servers may be what crashes them.
const MOST_RERUNS: u32 = 3;
/// How long a client that is being disconnected may take to read the reason.
const FAREWELL: Duration = Duration::from_secs(5);
