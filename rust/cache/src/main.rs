//! The cache's local address: a relay between one machine's clients and the primary that most Sentinels name.
//!
//! Each client has its own connection to the server, and logs in itself.  Most commands pass unchanged.  The relay adds
//! what task libraries lack:
//!
//! - A command that may add a task is answered only when the replicas have it.
//! - A blocking pop leaves a *copy* of the task on the server.  The relay *releases* (deletes) it when the client has
//!   had time to record the task.  A copy that nobody releases returns to its queue.
//! - A nearly full server takes no new tasks, so that its workers have room to finish the old ones.
//!
//! Each module uses only those before it:
//!
//! - `rules` (in the library): which server is the primary, and when a task counts as safe
//! - `resp`: finds the messages of Redis' protocol in a stream
//! - `commands`: what each command means for the relay
//! - `settings`: the files that `provision` writes, and the TLS connections that they allow
//! - `watch`: asks the Sentinels and the primary, and gives their answers to the rules
//! - `memory`: decides whether there is room for a new task
//! - `replies`: passes the server's replies to one client
//! - `requests`: passes that client's commands to the server, with `take.lua` in place of a blocking pop
//!
//! `flightmode/parts/cache/provision/` installs it.

#![forbid(unsafe_code)]

mod commands;
mod memory;
mod replies;
mod requests;
mod resp;
mod settings;
mod watch;

use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::replies::ExpectedReplies;
use crate::requests::Requests;
use crate::settings::Servers;
use crate::watch::Watch;

const USAGE: &str = "flightmode-cache-relay: the cache's local address.

usage: flightmode-cache-relay DIRECTORY";

const BACKLOG: u32 = 4096;
/// How long the first clients wait for the Sentinels' first answers.
const FIRST_ANSWERS: Duration = Duration::from_secs(2);
/// At a stop, the time that the last release of a copy gets to reach the server.
const RELEASED_WITHIN: Duration = Duration::from_millis(200);
const ACCEPT_AGAIN: Duration = Duration::from_millis(100);

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [option] if option == "--help" => println!("{USAGE}"),
        [directory] => {
            if let Err(error) = run(Path::new(directory)) {
                eprintln!("flightmode-cache-relay: {error}");
                return ExitCode::FAILURE;
            }
        }
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn run(directory: &Path) -> io::Result<()> {
    let servers = Servers::load(directory)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, serve(servers))
}

async fn serve(servers: Servers) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let port = servers.settings.port;
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket
        .bind((Ipv4Addr::LOCALHOST, port).into())
        .map_err(|error| io::Error::other(format!("port {port}: {error}")))?;
    let listener = socket.listen(BACKLOG)?;
    let watch = Watch::start(servers);
    spawn_local(accept_clients(listener, Rc::clone(&watch)));
    terminate.recv().await;
    // Hand out no more tasks, and wait until their copies are released.  A copy that stays would repeat its task.
    watch.is_stopping.set(true);
    while watch.last_release_at.get().elapsed() < RELEASED_WITHIN {
        sleep(RELEASED_WITHIN).await;
    }
    Ok(())
}

async fn accept_clients(listener: TcpListener, watch: Rc<Watch>) {
    if timeout(FIRST_ANSWERS, watch.follow_primary().changed()).await.is_err() {
        eprintln!("no majority of the Sentinels names a primary yet");
    }
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(spawn_local(serve_client(client, Rc::clone(&watch)))),
            Err(error) => {
                eprintln!("can't accept a connection: {error}");
                sleep(ACCEPT_AGAIN).await;
            }
        }
    }
}

/// Closes the connection when the primary changes, so that no later reply of the former primary reaches the client.
async fn serve_client(client: TcpStream, watch: Rc<Watch>) {
    let mut primary = watch.follow_primary();
    let Some(host) = primary.borrow_and_update().clone() else {
        return;
    };
    tokio::select! {
        biased;
        _ = primary.changed() => {}
        // A lost connection is not logged: the client sees it, and `watch` reports a server that doesn't answer.
        Err(error) = relay(client, &host, &watch) => {
            if error.kind() == io::ErrorKind::InvalidData {
                eprintln!("closed a connection: {error}");
            }
        }
    }
}

/// Always ends with an error, at the latest when the server closes the connection.
async fn relay(mut client: TcpStream, host: &str, watch: &Watch) -> io::Result<()> {
    client.set_nodelay(true)?;
    let server = watch.servers.connect(host, watch.servers.settings.server_port).await?;
    let (from_server, to_server) = tokio::io::split(server);
    let (from_client, to_client) = client.split();
    let expected = ExpectedReplies::default();
    let requests = Requests::new(from_client, to_server, &expected, watch);
    tokio::try_join!(
        requests.pass_all(),
        replies::pass_all(from_server, to_client, &expected, watch)
    )?;
    Ok(())
}
