//! Where clients come in, until it is closed.

use std::os::fd::AsFd;

use socket2::SockRef;
use tokio::task::AbortHandle;

/// A socket that listens, and the task that lets clients in by it.
pub struct Port {
    pub task: AbortHandle,
    pub held_elsewhere: bool,
}

impl Port {
    pub fn close(&self) {
        self.task.abort();
    }
}

/// Whether somebody else may hold this socket, so that it stays open when we close it: systemd does.
/// Those of ours have `SO_REUSEPORT`, whichever of our processes has opened them.
pub fn is_held_elsewhere(socket: &impl AsFd) -> bool {
    !SockRef::from(socket).reuse_port().unwrap_or(false)
}
