//! Lets systemd restart this service when it hangs.
//!
//! Each beat carries the limit, so an older release can run in the same unit. Source: `sd_notify(3)`.

use std::os::unix::net::UnixDatagram;
use std::time::Duration;

pub const BEAT_EVERY: Duration = Duration::from_secs(5);

/// Sends one beat, if systemd listens. It never waits.
pub fn send_beat() {
    let Some(path) = std::env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let sent = UnixDatagram::unbound().and_then(|socket| {
        socket.set_nonblocking(true)?;
        socket.send_to(b"WATCHDOG_USEC=60000000\nWATCHDOG=1", path)
    });
    if let Err(error) = sent {
        eprintln!("flightmode-wal: could not notify systemd: {error}");
    }
}

/// Beats as long as the runtime's thread is not stuck.
pub async fn beat_forever() {
    loop {
        send_beat();
        tokio::time::sleep(BEAT_EVERY).await;
    }
}
