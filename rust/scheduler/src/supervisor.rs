//! Holds the listening socket, and keeps one worker running on it.
//!
//! The socket outlives a worker.  So the connections that a dead or hung worker has not accepted wait in the kernel,
//! and its successor serves them.  The worker gets the socket as its input, and writes a heartbeat to its output.

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

use crate::worker::HEARTBEAT;

pub const WORKER_OPTION: &str = "--worker";

const SOCKET: &str = "scheduler.sock";
/// Missed heartbeats are counted, and not timed, so that a pause of the whole machine kills no worker.
const MOST_MISSED: u32 = 5;
const RESTART_AFTER: Duration = Duration::from_millis(100);

/// Runs until SIGTERM.  The worker then stays until its requests have ended, and a new supervisor can start at once.
pub async fn supervise(run_dir: &Path) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let path = run_dir.join(SOCKET);
    let listener = listen(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
    loop {
        let (mut worker, heartbeats) = start_worker(run_dir, &listener)?;
        tokio::select! {
            _ = terminate.recv() => return std::fs::remove_file(&path),
            why = wait_for_failure(heartbeats) => {
                worker.kill()?;
                eprintln!("flightmode-scheduler: the worker {why} ({}), and is replaced", worker.wait()?);
            }
        }
        sleep(RESTART_AFTER).await;
    }
}

/// The new socket takes the place of an old one at once.
fn listen(path: &Path) -> io::Result<UnixListener> {
    let draft = path.with_extension("new");
    if draft.try_exists()? {
        std::fs::remove_file(&draft)?;
    }
    let listener = UnixListener::bind(&draft)?;
    std::fs::rename(&draft, path)?;
    Ok(listener)
}

fn start_worker(run_dir: &Path, listener: &UnixListener) -> io::Result<(Child, tokio::net::UnixStream)> {
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    // This path still leads to the program after an upgrade has deleted its release.
    let worker = Command::new("/proc/self/exe")
        .arg0(std::env::args_os().next().unwrap_or_default())
        .arg(run_dir)
        .arg(WORKER_OPTION)
        .stdin(OwnedFd::from(listener.try_clone()?))
        .stdout(OwnedFd::from(theirs))
        .spawn()?;
    Ok((worker, tokio::net::UnixStream::from_std(ours)?))
}

async fn wait_for_failure(mut heartbeats: tokio::net::UnixStream) -> &'static str {
    let mut missed = 0;
    while missed < MOST_MISSED {
        match timeout(HEARTBEAT, heartbeats.read(&mut [0; 64])).await {
            Ok(Ok(1..)) => missed = 0,
            Ok(_) => return "has died",
            Err(_) => missed += 1,
        }
    }
    "hangs"
}
