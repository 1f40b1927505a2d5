//! Lets systemd restart a hung fence, without which a standby can't be promoted.
//!
//! The restart ends Postgres. So the watchdog is off while a primary runs, which may be the only
//! copy that serves. Source: `sd_notify(3)`.

use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixDatagram;

/// It is connected at the start, because a later look-up of the path could wait for a disk.
pub struct SystemdBeat(UnixDatagram);

impl SystemdBeat {
    pub fn connect(path: OsString) -> io::Result<Self> {
        let socket = UnixDatagram::unbound()?;
        socket.set_nonblocking(true)?;
        socket.connect(path)?;
        Ok(Self(socket))
    }

    /// Sends one beat. It never waits.
    pub fn send_beat(&self, has_primary: bool) -> io::Result<usize> {
        let news =
            if has_primary { "WATCHDOG_USEC=0" } else { "WATCHDOG_USEC=60000000\nWATCHDOG=1" };
        self.0.send(news.as_bytes())
    }
}
