//! A handle for a socket that accepts clients until it is closed.

use std::os::fd::AsFd;

use socket2::SockRef;
use tokio::task::AbortHandle;

/// A listening socket's accept task.
pub struct AcceptTask {
    pub task: AbortHandle,
    pub held_elsewhere: bool,
}

impl AcceptTask {
    pub fn close(&self) {
        self.task.abort();
    }
}

/// Whether another process, such as systemd, may hold this socket and keep it open after the proxy
/// closes it. Sockets that any proxy process has opened have `SO_REUSEPORT`.
pub fn is_shared_socket(socket: &impl AsFd) -> bool {
    !SockRef::from(socket).reuse_port().unwrap_or(false)
}
