//! Gives a client a new session where no SQL can prepare a server for it.
//!
//! Only a login sets what RESET returns to, and only a new process has forgotten what an extension knew.
//! With the library, a pool needs this only after `set_config(name, NULL)` has reset a startup value.

use std::rc::Rc;

use flightmode_wire::client::FromClient;

use super::{Phase, Relay, ServerWait};
use crate::client_event::{ClientEvent, GrantedServer};
use crate::login_refusal::ConnectError;
use crate::server::library::add_library;
use crate::server::{ServerConn, connect_for_pool};
use crate::session_baseline::STATELESS_LIBRARIES;

type LoginValues = Vec<(Vec<u8>, Vec<u8>)>;

impl Relay {
    /// The startup values that the client needs in its server's login, unless this server had them.
    pub(super) fn missing_login_values(&self, server: &ServerConn) -> Option<LoginValues> {
        let has_library = server.library.is_some();
        if has_library && !self.pool.needs_exact_logins.get() {
            return None;
        }
        Some(self.session.values_for_login(has_library)).filter(|values| *values != server.login_values)
    }

    /// Replaces the granted server by one that has the client's startup values. That one arrives as a new grant.
    pub(super) fn log_in_again(&mut self, mut granted: GrantedServer, values: LoginValues) {
        let (shard, pool, events) = (Rc::clone(&self.shard), Rc::clone(&self.pool), self.events_in.clone());
        let id = granted.id;
        let mut identity = pool.identity.borrow().clone();
        identity.startup.extend(values.iter().cloned());
        if granted.server.library.is_some() {
            identity = add_library(&identity, pool.replay.mode.get());
        }
        self.phase = Phase::Waiting(ServerWait {
            since_s: shard.now_s(),
            absent_s: None,
        });
        let status = Rc::clone(&self.at);
        status.is_cancelled.set(false);
        crate::task::spawn_local(async move {
            let config = shard.config();
            let within = config.times.connect_timeout();
            // The old session must end first, or it would count against a connection limit.
            granted.server.queue_message(&FromClient::Terminate);
            drop(tokio::time::timeout(within, granted.server.next_answer()).await);
            let login = match pool.node_of(id).and_then(|node| shard.node_endpoint(node)) {
                Some(target) => connect_for_pool(&target, &identity, within, config.max_prepared).await,
                None => Err(ConnectError::Timeout),
            };
            let event = match login {
                Ok(mut server) => {
                    (server.login_values, server.recorder) = (values, granted.server.recorder.take());
                    *granted.server = server;
                    ClientEvent::Granted(granted)
                }
                Err(failure) => {
                    pool.remove_lost(&shard, id);
                    ClientEvent::LoginFailed(Box::new(failure))
                }
            };
            // The client is in no queue, so a cancel request has only left this mark.
            let unsent = if status.is_cancelled.get() {
                drop(events.send(ClientEvent::Cancelled));
                Some(event)
            } else {
                events.send(event).err()
            };
            if let Some(ClientEvent::Granted(unused)) = unsent {
                pool.checkin(&shard, id, unused.server);
            }
        });
    }

    /// Disconnects a client whose values are wrong. The pool's own logins judge all other failures.
    pub(super) fn on_login_failed(&mut self, failure: &ConnectError) {
        self.end_wait();
        let is_pools = |code: &str| ["08", "28", "53", "57"].iter().any(|class| code.starts_with(class));
        match failure {
            ConnectError::Refused { sqlstate, message, .. } if !is_pools(sqlstate) => {
                self.disconnect(sqlstate, message);
            }
            _ => self.request_server(),
        }
    }

    /// Replaces the random seed. It fails, and so drops the server, if the database has code whose state
    /// outlasts DISCARD ALL. The languages 12 to 14 are internal, C and SQL.
    pub(super) fn check_for_lasting_state(&mut self) {
        let sql = format!(
            "DO $$BEGIN SET LOCAL search_path = pg_catalog, pg_temp; \
            PERFORM setseed(uuid_hash_extended(gen_random_uuid(), 0) / 2 ^ 63); \
            IF EXISTS (SELECT FROM pg_proc WHERE oid >= 16384 AND CASE WHEN prolang = 13 THEN provolatile = 'v' \
                AND strpos('{STATELESS_LIBRARIES}', ' ' || substring(probin, '([^/.-]+)[^/]*$') || ' ') = 0 \
                ELSE prolang > 14 AND prolang <> (SELECT oid FROM pg_language WHERE lanname = 'plpgsql') END) \
            THEN RAISE 'an extension may have kept data of the last client (FM676)'; END IF; END$$"
        );
        self.send_own_message(&FromClient::Query(sql.as_bytes()));
    }
}
