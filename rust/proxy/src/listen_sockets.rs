//! Opens the listening sockets, or adopts inherited ones, and accepts clients on them.
//!
//! All sockets are opened before any shard starts, so that an error is reported once. Each shard
//! has its own TCP socket, and the kernel spreads the clients. An inherited socket or a Unix socket
//! is shared by all shards.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::{TcpListener, TcpStream, UnixListener};

use crate::acceptor::{AcceptTask, is_shared_socket};
use crate::config::{Config, ListenConfig, SocketKind};
use crate::login::{ClientKind, LoginAttempt};
use crate::net::stream::Stream;
use crate::shard::serve_connection;
use crate::shard_state::ShardState;
use crate::start_error::StartError;

/// A listening socket.
pub struct BoundSocket {
    socket: Socket,
    kind: SocketKind,
}

impl BoundSocket {
    fn try_clone(&self) -> io::Result<Self> {
        let (socket, kind) = (self.socket.try_clone()?, self.kind);
        Ok(Self { socket, kind })
    }

    /// Identifies the socket. Its duplicates have the same inode.
    pub fn inode(&self) -> Option<PathBuf> {
        let number = self.socket.as_raw_fd();
        std::fs::read_link(format!("/proc/self/fd/{number}")).ok()
    }

    pub fn duplicate_fd(&self) -> io::Result<OwnedFd> {
        Ok(self.socket.try_clone()?.into())
    }
}

/// Opens the sockets of each shard. An inherited socket in `handed` replaces the configured one
/// with the same address. One that is not configured accepts clients too.
pub fn open_sockets(config: &Config, handed: Vec<OwnedFd>) -> Result<Vec<Vec<BoundSocket>>, StartError> {
    let shards = config.shards.max(1);
    let mut all: Vec<Vec<BoundSocket>> = (0..shards).map(|_| Vec::new()).collect();
    let mut known = Vec::new();
    for socket in handed.into_iter().map(Socket::from) {
        let place = socket_address(&socket).map_err(|wrong| listen_error("an inherited socket", wrong))?;
        let kind = socket_kind(config, &place);
        socket
            .set_nonblocking(true)
            .map_err(|wrong| listen_error("an inherited socket", wrong))?;
        share_with_shards(&BoundSocket { socket, kind }, &mut all)?;
        known.push(place);
    }
    // Open the Unix sockets first, so that the console exists as soon as the TCP port is open.
    if let Some(path) = &config.admin.unix {
        bind_socket_file(config, path, 0o600, &known, &mut all)?;
    }
    for listen in &config.listen {
        if let ListenConfig::Unix { unix: path, mode } = listen {
            let mode = u32::from_str_radix(mode, 8).unwrap_or(0o660);
            bind_socket_file(config, path, mode, &known, &mut all)?;
        }
    }
    for listen in &config.listen {
        if let ListenConfig::Tcp { host, port, .. } = listen {
            bind_tcp_addresses(config, host, *port, &known, &mut all)?;
        }
    }
    Ok(all)
}

fn bind_tcp_addresses(
    config: &Config,
    host: &str,
    port: u16,
    known: &[ListenAddress],
    all: &mut [Vec<BoundSocket>],
) -> Result<(), StartError> {
    let failed = |wrong| listen_error(&format!("{host}:{port}"), wrong);
    let found = (host, port).to_socket_addrs().map_err(failed)?;
    for address in found.filter(|address| !known.contains(&ListenAddress::Tcp(*address))) {
        let kind = socket_kind(config, &ListenAddress::Tcp(address));
        for of_shard in &mut *all {
            let socket = bind_tcp(address).map_err(failed)?;
            of_shard.push(BoundSocket { socket, kind });
        }
    }
    Ok(())
}

fn listen_error(what: &str, wrong: io::Error) -> StartError {
    let what = what.to_owned();
    StartError::Listen { what, wrong }
}

#[derive(PartialEq)]
enum ListenAddress {
    Tcp(SocketAddr),
    File(PathBuf),
}

fn socket_address(socket: &Socket) -> io::Result<ListenAddress> {
    let address = socket.local_addr()?;
    match (address.as_socket(), address.as_pathname()) {
        (Some(address), _) => Ok(ListenAddress::Tcp(address)),
        (None, Some(path)) => Ok(ListenAddress::File(path.to_owned())),
        (None, None) => Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "neither a TCP nor a Unix socket",
        )),
    }
}

fn socket_kind(config: &Config, place: &ListenAddress) -> SocketKind {
    let is_it = |listen: &&ListenConfig| match (listen, place) {
        (ListenConfig::Tcp { host, port, .. }, ListenAddress::Tcp(address)) => (host.as_str(), *port)
            .to_socket_addrs()
            .is_ok_and(|mut found| found.any(|found| found == *address)),
        _ => false,
    };
    let of_listen = config.listen.iter().find(is_it);
    let own = matches!(
        of_listen,
        Some(ListenConfig::Tcp {
            proxy_protocol: true,
            ..
        })
    );
    SocketKind {
        proxied: matches!(place, ListenAddress::Tcp(_)) && (own || config.proxy_protocol),
        admin: match (place, &config.admin.unix) {
            (ListenAddress::File(path), Some(admin)) => path == admin,
            _ => false,
        },
    }
}

fn share_with_shards(opened: &BoundSocket, all: &mut [Vec<BoundSocket>]) -> Result<(), StartError> {
    for of_shard in all {
        let copy = opened.try_clone();
        of_shard.push(copy.map_err(|wrong| listen_error("a socket shared by all shards", wrong))?);
    }
    Ok(())
}

fn bind_socket_file(
    config: &Config,
    path: &Path,
    mode: u32,
    known: &[ListenAddress],
    all: &mut [Vec<BoundSocket>],
) -> Result<(), StartError> {
    let place = ListenAddress::File(path.to_owned());
    if known.contains(&place) {
        return Ok(());
    }
    let kind = socket_kind(config, &place);
    let failed = |wrong| listen_error(&path.display().to_string(), wrong);
    let socket = bind_unix(path, mode).map_err(failed)?;
    share_with_shards(&BoundSocket { socket, kind }, all)
}

fn bind_unix(path: &Path, mode: u32) -> io::Result<Socket> {
    // Remove a socket file that a killed process has left.
    if std::os::unix::net::UnixStream::connect(path).is_err() && path.exists() {
        std::fs::remove_file(path)?;
    }
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    socket.bind(&socket2::SockAddr::unix(path)?)?;
    // No client can connect before the mode is set, because the socket is not listening yet.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    socket.listen(4096)?;
    Ok(socket)
}

fn bind_tcp(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(4096)?;
    Ok(socket)
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    fn new(socket: Socket) -> io::Result<Self> {
        Ok(if socket.local_addr()?.is_ipv4() || socket.local_addr()?.is_ipv6() {
            Self::Tcp(TcpListener::from_std(socket.into())?)
        } else {
            Self::Unix(UnixListener::from_std(OwnedFd::from(socket).into())?)
        })
    }

    async fn accept(&self) -> io::Result<(Stream, Option<SocketAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = listener.accept().await?;
                set_keepalive(&stream)?;
                Ok((Stream::Tcp(stream), Some(address)))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((Stream::Unix(stream), None))
            }
        }
    }
}

/// Sets TCP keepalive, so that an idle client whose host has vanished frees its server within a
/// minute.
///
/// `TCP_USER_TIMEOUT` is not set. It would also disconnect a live client that pauses reading, for
/// example to process each row of a long result.
fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(30))
        .with_interval(Duration::from_secs(5))
        .with_retries(3);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Accepts clients on this socket until its `AcceptTask` is closed.
pub fn start_accepting(opened: BoundSocket, shard: &Rc<ShardState>) -> io::Result<()> {
    let held_elsewhere = is_shared_socket(&opened.socket);
    let (listener, kind) = (Listener::new(opened.socket)?, opened.kind);
    let for_task = Rc::clone(shard);
    let task = crate::task::spawn_local(async move {
        let shard = for_task;
        loop {
            match listener.accept().await {
                Ok((stream, address)) => start_login(stream, address, &shard, kind),
                Err(wrong) => {
                    // Usually the descriptors have run out. Connected clients continue, and some
                    // will leave.
                    tracing::error!("could not accept a client: {wrong}");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
    });
    let listeners = if kind.admin {
        &shard.moving.admin_listeners
    } else {
        &shard.listeners
    };
    listeners.borrow_mut().push(AcceptTask {
        task: task.abort_handle(),
        held_elsewhere,
    });
    Ok(())
}

/// Starts the login, if the limit of pending logins allows it. Otherwise closes the connection
/// without an error message, because the client has not yet said which protocol it speaks.
fn start_login(stream: Stream, address: Option<SocketAddr>, shard: &Rc<ShardState>, kind: SocketKind) {
    // The console's Unix socket is exempt from the limits, so an operator always gets in.
    if kind.admin {
        crate::task::spawn_local(serve_connection(stream, address, Rc::clone(shard), kind, None));
        return;
    }
    let ip = address
        .filter(|_| !kind.proxied)
        .map(|address| address.ip().to_canonical());
    let (pending_logins, census) = (&shard.shards.pending_logins, &shard.shards.census);
    match pending_logins.try_admit(ip, census, &shard.config()) {
        Ok(pending) => {
            crate::task::spawn_local(serve_connection(stream, address, Rc::clone(shard), kind, Some(pending)));
        }
        // Nothing was read yet. But at this limit, the application is refused too.
        Err(words) => shard.on_login_refused(&LoginAttempt::new(address, ClientKind::Application), "53300", &words),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(listen: &str) -> Config {
        let text = format!(r#"{{"listen":{listen},"nodes":{{}},"shards":2}}"#);
        serde_json::from_str(&text).unwrap()
    }

    #[test]
    fn a_socket_that_was_handed_over_is_not_opened_again() {
        let first = open_sockets(&config(r#"[{"host":"127.0.0.1","port":0}]"#), vec![]).unwrap();
        let fd = first[0][0].duplicate_fd().unwrap();
        let port = first[0][0].socket.local_addr().unwrap().as_socket().unwrap().port();
        let text = format!(r#"[{{"host":"127.0.0.1","port":{port},"proxy_protocol":true}}]"#);
        let all = open_sockets(&config(&text), vec![fd]).unwrap();
        assert_eq!(all.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1]);
        assert!(all[1][0].kind.proxied);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn a_client_that_is_let_in_is_asked_whether_it_is_still_there() {
        let all = open_sockets(&config(r#"[{"host":"127.0.0.1","port":0}]"#), vec![]).unwrap();
        let opened = all.into_iter().flatten().next().unwrap();
        let address = opened.socket.local_addr().unwrap().as_socket().unwrap();
        let listener = Listener::new(opened.socket).unwrap();
        let _client = TcpStream::connect(address).await.unwrap();
        let (Stream::Tcp(accepted), _) = listener.accept().await.unwrap() else {
            panic!("not TCP");
        };
        let socket = SockRef::from(&accepted);
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(30));
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), Duration::from_secs(5));
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
    }

    #[test]
    fn a_file_is_shared_by_all_shards() {
        let path = std::env::temp_dir().join(format!("fm-listen-{}", std::process::id()));
        let text = format!(r#"[{{"unix":"{}","mode":"0600"}}]"#, path.display());
        let all = open_sockets(&config(&text), vec![]).unwrap();
        assert_eq!(all.iter().map(Vec::len).collect::<Vec<_>>(), [1, 1]);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::remove_file(&path).unwrap();
    }
}
