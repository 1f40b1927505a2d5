//! Tracks Postgres as a child process: its start, its exit, and the processes that it leaves
//! behind.

use std::io::Read;

use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use serde_json::json;

use crate::escalation::Escalation;
use crate::log;
use crate::process_tree::{self, Cgroup};
use crate::protocol::{self, RequestError, Role};
use crate::spawn;
use crate::supervisor::{PostmasterExit, Supervisor};
use crate::syscalls;

impl Supervisor {
    /// The role of the running Postgres, or of its remaining processes.
    pub fn postgres_role(&self) -> Option<Role> {
        self.postmaster.as_ref().map(|running| running.role).or(self.remnants)
    }

    pub fn is_tree_empty(&self) -> bool {
        self.postmaster.is_none() && self.remnants.is_none()
    }

    /// Kills any processes that an earlier fence has left in the cgroup, because nothing guards
    /// them.
    pub fn kill_orphans(&mut self) {
        if self.resources.cgroup.as_ref().is_some_and(Cgroup::has_processes) {
            log::warning("an earlier fence left PostgreSQL running in the cgroup: killing it");
            self.remnants = Some(Role::Primary);
            // The first check sends SIGKILL. If they survive, the port is blocked and the watchdog
            // is not petted.
            self.escalation = Some(Escalation::for_fencing(syscalls::now_s()));
        }
    }

    pub fn on_signals(&mut self) {
        while let Ok(Some(info)) = self.signals.read_signal() {
            match info.ssi_signo as libc::c_int {
                libc::SIGCHLD => self.reap_children(),
                libc::SIGHUP => {}
                _ => self.begin_shutdown(),
            }
        }
    }

    pub fn begin_shutdown(&mut self) {
        if self.leaving {
            return;
        }
        self.leaving = true;
        log::info("asked to exit: stopping PostgreSQL first");
        if !self.is_tree_empty() && self.escalation.is_none() {
            self.escalation = Some(Escalation::for_shutdown(syscalls::now_s()));
            self.enforce_deadline();
        }
    }

    /// Reaps all children that have exited, and checks whether any process is left.
    pub fn reap_children(&mut self) {
        let flags = WaitPidFlag::WNOHANG | WaitPidFlag::__WALL;
        let childless = loop {
            match waitpid(Pid::from_raw(-1), Some(flags)) {
                Ok(WaitStatus::Exited(pid, code)) => self.on_child_exit(pid, Some(code), None),
                Ok(WaitStatus::Signaled(pid, signal, _)) => {
                    self.on_child_exit(pid, None, Some(signal as i32));
                }
                Ok(WaitStatus::StillAlive) => break false,
                Err(nix::Error::ECHILD) => break true,
                Err(nix::Error::EINTR) | Ok(_) => {}
                Err(errno) => {
                    log::error(format_args!("waitpid: {errno}"));
                    break false;
                }
            }
        };
        self.strangers.retain(|(_, pidfd)| syscalls::pidfd_signal(pidfd, 0).is_ok());
        let cgroup = self.resources.cgroup.as_ref();
        let empty =
            childless && self.strangers.is_empty() && !cgroup.is_some_and(Cgroup::has_processes);
        if empty && self.remnants.is_some() {
            self.on_last_exit();
        } else if self.killing && !childless {
            process_tree::kill_children();
        }
    }

    pub fn on_child_exit(&mut self, pid: Pid, code: Option<i32>, signal: Option<i32>) {
        if self.postmaster.as_ref().map(|running| running.pid) != Some(pid) {
            return;
        }
        self.on_exec_result();
        let Some(running) = self.postmaster.take() else {
            return;
        };
        self.remnants = Some(running.role);
        if running.failed {
            return;
        }
        let boottime_s = syscalls::now_s();
        self.last_exit = Some(PostmasterExit { pid, code, signal, boottime_s });
        log::info(format_args!("postmaster {pid} exited: code {code:?}, signal {signal:?}"));
        self.broadcast_event(&json!({
            "event": "exited", "pid": pid.as_raw(), "exit_code": code, "signal": signal,
            "boottime_s": boottime_s,
        }));
    }

    /// Cleans up after the last Postgres process has exited.
    pub fn on_last_exit(&mut self) {
        self.remnants = None;
        self.killing = false;
        self.escalation = None;
        self.permission.on_postgres_stopped();
        if let Some(netcut) = self.resources.netcut.as_mut().filter(|netcut| netcut.is_blocking())
            && let Err(error) = netcut.unblock_port()
        {
            log::error(format_args!("could not unblock the port: {error}"));
        }
        log::info("all PostgreSQL processes have exited");
        self.broadcast_event(&json!({"event": "tree_empty"}));
    }

    /// Answers the client that waits for the start, now that exec has succeeded or failed.
    pub fn on_exec_result(&mut self) {
        let starting = self.postmaster.as_mut().and_then(|running| running.starting.take());
        let Some(starting) = starting else { return };
        self.unwatch_fd(&starting.outcome);
        let mut report = Vec::new();
        let mut pipe = std::fs::File::from(starting.outcome);
        // The report has at most five bytes, written in one call before the pipe closes.
        let _ = pipe.by_ref().take(16).read_to_end(&mut report);
        let Some(running) = &mut self.postmaster else { return };
        let pid = running.pid.as_raw();
        let answer = if report.is_empty() {
            let started_s = running.started_s;
            log::info(format_args!("postmaster {pid} runs as {:?}", running.role));
            Ok(json!({"pid": pid, "started_s": started_s, "start_ticks": running.start_ticks}))
        } else {
            running.failed = true;
            let words = spawn::describe_failure(&report);
            log::error(format_args!("PostgreSQL did not start: {words}"));
            Err(RequestError::new("start_failed", words))
        };
        let reply = protocol::encode_reply(starting.id, answer);
        self.send_reply(starting.client, &reply);
    }

    pub fn signal_postmaster(&self, signal: libc::c_int) {
        let Some(running) = &self.postmaster else {
            return;
        };
        match syscalls::pidfd_signal(&running.pidfd, signal) {
            Ok(()) => log::info(format_args!("signal {signal} to postmaster {}", running.pid)),
            Err(error) => log::warning(format_args!("signal {signal} to the postmaster: {error}")),
        }
    }

    /// Sends SIGKILL to all Postgres processes. `reap_children` repeats it until none is left.
    pub fn kill_tree(&mut self) {
        self.killing = true;
        log::warning("sending SIGKILL to all PostgreSQL processes");
        if let Some(Err(error)) = self.resources.cgroup.as_ref().map(Cgroup::kill_all) {
            log::warning(format_args!("cgroup.kill: {error}"));
        }
        for (_, pidfd) in &self.strangers {
            // It may already have exited.
            let _ = syscalls::pidfd_signal(pidfd, libc::SIGKILL);
        }
        process_tree::kill_children();
    }
}
