//! Detects a dead host, of a server that a client waits for, or of a client that holds a server.
//!
//! Keepalives probe only a connection without unacknowledged data. For other connections the kernel
//! has `TCP_USER_TIMEOUT`, but that also closes a server that merely stops reading, because of a
//! row lock or a busy disk. Its client would lose a transaction. So the proxy asks the kernel
//! directly: a live host acknowledges data even if its process does not read, and a dead host does
//! not.
//!
//! A client's disconnect is usually noticed by reading. The proxy does not read from a waiting
//! client whose buffer is full, so it asks the kernel about that too.
//!
//! Source: tcp(7), `TCP_INFO`; poll(2), `POLLRDHUP`.

use std::mem::size_of;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::activity::ClientState;
use crate::client_event::ClientEvent;
use crate::shard_state::ShardState;

/// A server is lost if it acknowledges no data for this long.
const SILENT: Duration = Duration::from_secs(3);
/// The same limit for a client. It is longer: a client's network may come back, and only one server
/// waits for it.
const CLIENT_SILENT: Duration = Duration::from_secs(30);
const EVERY: Duration = Duration::from_secs(1);

/// Every second, asks each client that has waited long to check its server's host.
pub async fn run_liveness_checks(shard: Rc<ShardState>) {
    loop {
        tokio::time::sleep(EVERY).await;
        let now_s = shard.now_s();
        for entry in shard.clients.borrow().values() {
            let activity = &entry.at.activity;
            // This includes a client whose settings are being applied.
            if activity.state() != ClientState::Idle && activity.state_age_s(now_s) >= SILENT.as_secs_f64() {
                // The client may be disconnecting.
                let _ = entry.events.send(ClientEvent::Doubt);
            }
        }
    }
}

/// Whether data for the server have been unacknowledged for `SILENT`.
pub fn is_server_lost(server: &TcpStream) -> bool {
    is_unacknowledged(server, SILENT)
}

/// Like `is_server_lost`, for a client. Keepalives do not probe it while an answer is
/// unacknowledged.
pub fn is_client_lost(client: &TcpStream) -> bool {
    is_unacknowledged(client, CLIENT_SILENT)
}

fn is_unacknowledged(stream: &TcpStream, within: Duration) -> bool {
    read_tcp_info(stream)
        .is_some_and(|info| info.tcpi_unacked > 0 && u128::from(info.tcpi_last_ack_recv) > within.as_millis())
}

/// Whether the client has closed its end, even if unread bytes come before that.
#[expect(unsafe_code, reason = "of Tokio only a task can learn it, and not past unread bytes")]
pub fn has_hung_up(client: BorrowedFd) -> bool {
    let mut asked = libc::pollfd {
        fd: client.as_raw_fd(),
        events: libc::POLLRDHUP,
        revents: 0,
    };
    // SAFETY: `asked` is the one entry that is passed, and it outlives the call, which does not
    // wait.
    unsafe { libc::poll(&raw mut asked, 1, 0) > 0 }
}

#[expect(unsafe_code, reason = "no well-kept library asks this of the kernel")]
fn read_tcp_info(stream: &TcpStream) -> Option<libc::tcp_info> {
    // SAFETY: `tcp_info` consists of integers, for which zero is valid.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes into `info`, and both outlive the call. An
    // older kernel writes fewer, and the rest stays zero.
    let done = unsafe {
        libc::getsockopt(
            stream.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            (&raw mut info).cast(),
            &raw mut length,
        )
    };
    (done == 0).then_some(info)
}
