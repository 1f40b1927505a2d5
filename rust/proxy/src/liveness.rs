//! Whether the host of a server is still there while a client waits for its answer; and that of a
//! client while a server is its own.
//!
//! Keepalives ask only a connection on which nothing is under way.  For the others the kernel has
//! `TCP_USER_TIMEOUT`, which can't be used: it also ends a server that reads nothing for a while, because a
//! row is locked or its disk is busy, and a client would hear that its transaction is lost.  So we ask
//! what the kernel knows: who reads nothing acknowledges what has arrived, and who is gone does not.
//!
//! A client that has closed its end is mostly noticed by reading.  But nothing is read from one that waits
//! and has said much already: of that the kernel is asked as well.
//!
//! Source: tcp(7), `TCP_INFO`; poll(2), `POLLRDHUP`.

use std::mem::size_of;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::time::Duration;

use tokio::net::TcpStream;

use crate::activity::Doing;
use crate::client_event::Event;
use crate::hub::Hub;

/// So long without a word, for what was sent.
const SILENT: Duration = Duration::from_secs(3);
/// The same of a client: it may come back from a tunnel, and only its server waits for it.
const CLIENT_SILENT: Duration = Duration::from_secs(30);
const EVERY: Duration = Duration::from_secs(1);

/// For as long as the shard lives: whoever has waited for long looks after its server.
pub async fn keep(hub: Rc<Hub>) {
    loop {
        tokio::time::sleep(EVERY).await;
        let now_s = hub.now_s();
        for entry in hub.clients.borrow().values() {
            let pace = &entry.at.pace;
            // Also of one that is being brought to its settings.
            if pace.doing() != Doing::Idle && pace.for_s(now_s) >= SILENT.as_secs_f64() {
                // It may be on its way out.
                let _ = entry.events.send(Event::Doubt);
            }
        }
    }
}

/// Whether something was sent to the server, and nothing of it was acknowledged for seconds.
pub fn is_lost(server: &TcpStream) -> bool {
    is_silent(server, SILENT)
}

/// The same of a client: keepalives do not ask after one that has an answer under way.
pub fn is_client_lost(client: &TcpStream) -> bool {
    is_silent(client, CLIENT_SILENT)
}

fn is_silent(stream: &TcpStream, within: Duration) -> bool {
    info(stream).is_some_and(|info| {
        info.tcpi_unacked > 0 && u128::from(info.tcpi_last_ack_recv) > within.as_millis()
    })
}

/// Whether a client has closed its end, also where bytes stand before that which nobody has read.
#[expect(
    unsafe_code,
    reason = "of Tokio only a task can learn it, and not past unread bytes"
)]
pub fn has_hung_up(client: BorrowedFd) -> bool {
    let mut asked = libc::pollfd {
        fd: client.as_raw_fd(),
        events: libc::POLLRDHUP,
        revents: 0,
    };
    // SAFETY: it is the one entry that is announced, and outlives the call, which does not wait.
    unsafe { libc::poll(&raw mut asked, 1, 0) > 0 }
}

#[expect(unsafe_code, reason = "no well-kept library asks this of the kernel")]
fn info(stream: &TcpStream) -> Option<libc::tcp_info> {
    // SAFETY: it consists of integers, for which zero is a value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    // SAFETY: the kernel writes at most `length` bytes into `info`, and both outlive the call; an older
    // one writes fewer, and the rest stays zero.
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
