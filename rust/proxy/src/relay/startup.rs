//! Sets up an authenticated client, and sends the messages that finish its login.

use std::net::SocketAddr;
use std::rc::Rc;

use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::pool::ClientId;
use flightmode_pooler::route::{RouteOptions, TargetRole};
use flightmode_pooler::session::{ReleaseMode, Session, list_startup_values};
use flightmode_pooler::startup_parameters::{find_garbled_setting, predict_parameters};
use flightmode_pooler::topology::Lsn;
use flightmode_wire::server::{Authentication, FromServer, TxStatus};
use flightmode_wire::startup::CancelKey;

use super::{GapPolicy, Phase, PollState, Relay};
use crate::client_event::{ClientEvent, GrantedServer};
use crate::client_reader::ClientReader;
use crate::config::{Config, PoolMode};
use crate::inbox;
use crate::liveness::has_hung_up;
use crate::login::LoggedInClient;
use crate::prepared::ClientStatements;
use crate::shard_state::{ClientDetails, ClientEntry, ClientStatus, ServerPool, ShardState};

/// Creates the relay of a client that is already counted, with its id and its cancel key's secret.
pub fn create_relay(
    guest: LoggedInClient,
    shard: &Rc<ShardState>,
    config: &Config,
    pool: Rc<ServerPool>,
    address: Option<SocketAddr>,
    (id, secret): (ClientId, Vec<u8>),
) -> Relay {
    let (events_in, events) = inbox::channel();
    let at = ClientStatus::new(shard.now_s());
    let entry = ClientEntry {
        secret,
        pool: Rc::clone(&pool),
        at: Rc::clone(&at),
        address: address.map_or_default(|address| address.ip().to_string()),
        events: events_in.clone(),
        about: client_details(&guest, shard, address),
        replicates: false,
    };
    shard.clients.borrow_mut().insert(id, Box::new(entry));
    let mode = release_mode(&pool);
    let on_gap = parse_gap_policy(&guest.settings);
    let (mut routing, settings) = split_route_options(guest.settings);
    routing.is_worker = guest.stream.is_worker(&config.worker_cgroups);
    let settings = pool.starts.intern(&Rc::new(settings));
    let source = ClientReader::new(guest.unread, config.limits.max_message);
    Relay {
        id,
        shard: Rc::clone(shard),
        pool,
        stream: guest.stream,
        source,
        to_client: bytes::BytesMut::new(),
        session: Session::new(mode, settings),
        statements: ClientStatements::default(),
        routing,
        phase: Phase::Idle,
        rest: PollState::Awake,
        held_since_s: None,
        was_held_s: 0.0,
        heard_s: shard.now_s(),
        hangup_check: None,
        stale_plans: 0,
        reruns: 0,
        read_may_have_acted: false,
        is_admitted: false,
        last_server: None,
        at,
        events_in,
        events,
        kept: 0,
        farewell: None,
        subscriber: None,
        on_gap,
    }
}

pub fn release_mode(pool: &ServerPool) -> ReleaseMode {
    match pool.mode.get() {
        PoolMode::Session => ReleaseMode::Session,
        PoolMode::Transaction | PoolMode::Statement => ReleaseMode::Transaction,
    }
}

pub fn client_details(guest: &LoggedInClient, shard: &ShardState, address: Option<SocketAddr>) -> ClientDetails {
    let named = guest.settings.iter().find(|(name, _)| name == b"application_name");
    ClientDetails {
        user: guest.user.clone(),
        port: address.map_or(0, |address| address.port()),
        application: named.map_or_default(|(_, value)| String::from_utf8_lossy(value).into_owned()),
        tls: guest.stream.tls_version(),
        since_s: shard.now_s(),
    }
}

const STANDBY: &[u8] = b"in_hot_standby";
const READ_ONLY: &[u8] = b"default_transaction_read_only";
const ON_GAP: &[u8] = b"flightmode.listen_gap";

fn parse_gap_policy(settings: &[(Vec<u8>, Vec<u8>)]) -> GapPolicy {
    let warns = |(name, value): &(Vec<u8>, Vec<u8>)| name == ON_GAP && value == b"warn";
    if settings.iter().any(warns) {
        GapPolicy::Warn
    } else {
        GapPolicy::End
    }
}

/// Separates the routing options (`flightmode.*`) from the other startup settings.
fn split_route_options(settings: Vec<(Vec<u8>, Vec<u8>)>) -> (RouteOptions, SettingValues) {
    let mut routing = RouteOptions {
        target: TargetRole::Primary,
        seen: Lsn(0),
        stale_ok: false,
        is_worker: false,
    };
    let mut lag_s = 10.0;
    let mut on_standby = false;
    let mut values = SettingValues::new();
    for (name, value) in settings {
        let text = String::from_utf8_lossy(&value).into_owned();
        match name.as_slice() {
            b"flightmode.target" => on_standby = text == "standby",
            b"flightmode.max_lag_s" => lag_s = text.parse().unwrap_or(lag_s),
            // Postgres also ignores a session user here.
            ON_GAP | b"session_authorization" => (),
            b"flightmode.stale_ok" => {
                routing.stale_ok = matches!(text.as_str(), "on" | "true" | "1");
            }
            _ => drop(values.insert(name, value)),
        }
    }
    values.extend(list_startup_values(&values));
    if on_standby {
        routing.target = TargetRole::Standby { max_lag_s: lag_s };
    }
    (routing, values)
}

impl Relay {
    /// Finishes the login, with the parameters of the pool's servers. If no server has reported any
    /// yet, it waits for one. Fails with an SQLSTATE and message if it gets none.
    pub async fn finish_login(&mut self) -> Result<(), (String, String)> {
        let is_refused = self.pool.machine.borrow().is_login_denied();
        let may_ask = self.shard.topology.borrow().serving_primary().is_some();
        if self.pool.reported.borrow().is_none() || (is_refused && may_ask) {
            self.queue_for_server();
            self.await_server().await?;
        }
        let mut bytes = Vec::new();
        FromServer::Authentication(Authentication::Ok).write(&mut bytes);
        let reported = self.pool.reported.borrow().clone().unwrap_or_default();
        let began_read_only = reported.get(READ_ONLY).is_some_and(|value| value == b"on");
        let is_read_only = began_read_only && self.pool.is_read_only_role(&self.shard).await;
        let own = predict_parameters(&reported, self.session.settings().values());
        let own = own.as_ref().unwrap_or(&reported);
        if let Some(name) = find_garbled_setting(own, self.session.settings().values()) {
            let name = String::from_utf8_lossy(name);
            let words = format!("the startup value of {name} is not ASCII: use client_encoding=UTF8, or use SET");
            return Err(("0A000".to_owned(), words));
        }
        let told = match self.correct_session_attrs(own, is_read_only) {
            Some(routed) => self.pool.variants.intern(&Rc::new(routed)),
            None if std::ptr::eq(own, Rc::as_ptr(&reported)) => Rc::clone(&reported),
            // Most clients of a pool have the same parameters, and share them.
            None => self.pool.variants.intern(&Rc::new(own.clone())),
        };
        for (name, value) in self.session.on_login(&reported, &told) {
            let (name, value) = (name.as_slice(), value.as_slice());
            FromServer::ParameterStatus { name, value }.write(&mut bytes);
        }
        let secret = self
            .shard
            .clients
            .borrow()
            .get(&self.id)
            .map(|entry| entry.secret.clone());
        if let Some(key) = CancelKey::new(self.id.0 as u32, &secret.unwrap_or_default()) {
            FromServer::BackendKeyData(key).write(&mut bytes);
        }
        FromServer::ReadyForQuery(TxStatus::Idle).write(&mut bytes);
        self.to_client.extend_from_slice(&bytes);
        Ok(())
    }

    /// Corrects the two parameters by which a driver with `target_session_attrs` decides to disconnect.
    /// `in_hot_standby` must match the node that will serve the client. `None` if nothing changes.
    fn correct_session_attrs(&self, reported: &SettingValues, is_read_only: bool) -> Option<SettingValues> {
        let reads_elsewhere = self.routing.target != TargetRole::Primary;
        let has_standby = !self.shard.topology.borrow().standbys.is_empty();
        let mut corrected: Option<SettingValues> = None;
        for (name, is_on) in [(STANDBY, reads_elsewhere && has_standby), (READ_ONLY, is_read_only)] {
            let value: &[u8] = if is_on { b"on" } else { b"off" };
            let is_set_by_client = self.session.settings().values().contains_key(name);
            if !is_set_by_client && reported.get(name).is_some_and(|known| known != value) {
                let values = corrected.get_or_insert_with(|| reported.clone());
                values.insert(name.to_vec(), value.to_vec());
            }
        }
        corrected
    }

    async fn await_server(&mut self) -> Result<(), (String, String)> {
        let told = |words: String| Err(("57P03".to_owned(), words));
        loop {
            match self.events.recv().await {
                Some(ClientEvent::Granted(GrantedServer { id, mut server, .. })) => {
                    if self.stream.socket().is_some_and(has_hung_up) {
                        self.count_hangup();
                    }
                    self.phase = Phase::Idle;
                    // The login's wait does not count against the first statement's budget.
                    self.held_since_s = None;
                    self.at.activity.end_uncounted(TxStatus::Idle, self.shard.now_s());
                    if server.settings.is_empty() && server.login_values.is_empty() {
                        self.pool.record_parameters(&mut server);
                    }
                    let pool = Rc::clone(&self.pool);
                    pool.checkin(&self.shard, id, server);
                    return Ok(());
                }
                Some(ClientEvent::Expired) => {
                    self.phase = Phase::Idle;
                    let failure = || self.pool.failure.borrow().clone();
                    let why = self.pause_message().or_else(failure);
                    let why = why.unwrap_or_else(|| "no primary accepts writes".to_owned());
                    return told(format!("no server for this login: {why}"));
                }
                Some(
                    ClientEvent::Ahead(_)
                    | ClientEvent::Void(_)
                    | ClientEvent::Judged(_)
                    | ClientEvent::LoginFailed(_)
                    | ClientEvent::Returned(_)
                    | ClientEvent::Overdue
                    | ClientEvent::Move
                    | ClientEvent::Listener
                    | ClientEvent::Doubt,
                ) => (),
                Some(ClientEvent::Leave { words, .. }) => return told(words.to_owned()),
                Some(ClientEvent::Denied(sqlstate, words)) => return Err((sqlstate, words)),
                Some(ClientEvent::Refused | ClientEvent::Cancelled) | None => {
                    return told("too many clients are waiting for a server".to_owned());
                }
            }
        }
    }
}
