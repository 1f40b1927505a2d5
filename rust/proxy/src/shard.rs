//! Serves a new connection on a shard: the login, and then the console, replication or the relay.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use flightmode_wire::error_fields::ErrorFields;

use crate::cancel::cancel_by_key;
use crate::client_counts::CountKey;
use crate::config::{Config, SocketKind};
use crate::console;
use crate::login::{ClientKind, ConnectionKind, LoggedInClient, LoginAttempt, LoginError, run_login};
use crate::net::proxy_protocol;
use crate::net::stream::Stream;
use crate::pending_logins::PendingLogin;
use crate::relay::{LoginGuard, create_relay};
use crate::replication::serve_replication;
use crate::server::fill_random;
use crate::shard_state::{PoolKey, ShardState, refuse_client};

/// Runs a connection's login, and passes it on to what it asks for.
pub async fn serve_connection(
    mut stream: Stream,
    mut address: Option<SocketAddr>,
    shard: Rc<ShardState>,
    kind: SocketKind,
    pending: Option<PendingLogin>,
) {
    let mut config = shard.config();
    if kind.admin {
        config = Rc::new(console::unix_socket_config(&config));
    }
    let Some(auth) = shard.authenticator() else {
        return;
    };
    // A login during a drain is refused, and must not keep the process alive: such logins may never
    // stop.
    let entering = (!shard.draining.get()).then(|| LoginGuard::new(&shard));
    let within = Duration::from_secs_f64(config.limits.preauth_s.max(0.1));
    let asker = Cell::new(ClientKind::Stranger);
    let arrival = tokio::time::timeout(within, async {
        if kind.proxied {
            address = proxy_protocol::read_header(&mut stream, address).await?;
        }
        let ip = address.map(|address| address.ip());
        run_login(stream, ip, &auth, &config, &asker).await
    })
    .await;
    let who = LoginAttempt::new(address, ClientKind::Stranger);
    match arrival {
        Ok(Ok(ConnectionKind::Cancel(key, stream))) => {
            cancel_by_key(&shard, &key).await;
            drop(stream);
        }
        Ok(Ok(ConnectionKind::Guest(guest))) => {
            // From here on, `client_counts` counts the client.
            drop(pending);
            let by = (address, kind, entering);
            serve_client(*guest, by, &shard, &config).await;
        }
        Ok(Err(LoginError::Told {
            sqlstate,
            message,
            asker,
        })) => shard.on_login_refused(&LoginAttempt::new(address, asker), sqlstate, &message),
        Ok(Err(LoginError::Broken(wrong))) if wrong.kind() == io::ErrorKind::InvalidData => {
            shard.on_login_refused(&who, "08P01", &wrong.to_string());
        }
        Ok(Err(LoginError::Broken(wrong))) => {
            let client = who.address;
            tracing::debug!(client, "the client left during the login: {wrong}");
        }
        Err(_) => shard.on_login_refused(&LoginAttempt::new(address, asker.get()), "57014", "too slow to log in"),
    }
}

async fn serve_client(
    guest: LoggedInClient,
    (address, kind, entering): (Option<SocketAddr>, SocketKind, Option<LoginGuard>),
    shard: &Rc<ShardState>,
    config: &Rc<Config>,
) {
    let who = LoginAttempt::new(address, guest.kind());
    if console::is_console(config, &guest.database) {
        drop(entering);
        return console::serve(guest, shard, config, kind, address).await;
    }
    let ip = address.map(|address| address.ip());
    if shard.draining.get() {
        let words = "the proxy is shutting down";
        return refuse_client(guest.stream, shard, "57P03", words, &who).await;
    }
    if shard.is_short_of_memory() {
        let words = format!(
            "no memory for another client (memory_mb is {})",
            config.limits.memory_mb
        );
        return refuse_client(guest.stream, shard, "53200", &words, &who).await;
    }
    let of_ip = ip.map_or_default(|ip| ip.to_string());
    let counted = CountKey {
        user: &guest.user,
        database: &guest.database,
        address: &of_ip,
    };
    let census = &shard.shards.census;
    if let Err(words) = census.try_add_client(counted, config) {
        return refuse_client(guest.stream, shard, "53300", &words, &who).await;
    }
    let key = PoolKey {
        database: guest.database.clone(),
        user: guest.user.clone(),
    };
    let Some(pool) = shard.get_or_create_pool(&key, guest.credential.clone()) else {
        census.remove_client(counted);
        let words = format!("database \"{}\" is not served here", guest.database);
        return refuse_client(guest.stream, shard, "3D000", &words, &who).await;
    };
    let mut secret = vec![0; guest.secret_len];
    fill_random(&mut secret);
    let known_by = (shard.next_client_id(), secret);
    if guest.replication.is_some() {
        drop(entering);
        return serve_replication(guest, shard, config, pool, address, known_by).await;
    }
    let mut relay = create_relay(guest, shard, config, pool, address, known_by);
    match relay.finish_login().await {
        Ok(()) => {
            shard.logins.borrow_mut().accepted += 1;
            // Use a new task. This one is sized for a login, which is too much memory for an idle
            // client.
            crate::task::spawn_local(relay.run());
        }
        Err((sqlstate, words)) => {
            shard.on_login_refused(&who, &sqlstate, &words);
            relay.disconnect_uncounted(ErrorFields::new("FATAL", &sqlstate, &words));
            relay.run().await;
        }
    }
}
