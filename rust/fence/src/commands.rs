//! Carries out each request, or refuses it.

use std::path::Path;

use serde_json::{Value, json};

use crate::control_socket::ControlClient;
use crate::deadline::{EndReason, Grant, GrantRefusal};
use crate::log;
use crate::port_blocker::PortBlocker;
use crate::process_tree;
use crate::protocol::{self, Command, Request, RequestError, RequestResult, Role, Start};
use crate::spawn;
use crate::supervisor::{ClientToken, PendingStart, Postmaster, Supervisor};
use crate::syscalls;

impl Supervisor {
    /// Carries out a request, and returns its reply. `None` for a start, which is answered after
    /// exec.
    pub fn handle_request(&mut self, from: ClientToken, request: Request) -> Option<Value> {
        let id = request.id;
        if let Command::Start(start) = request.command {
            return match self.start_postgres(&start, from, id) {
                Ok(()) => None,
                Err(refused) => Some(self.refuse_request(id, refused)),
            };
        }
        match self.run_command(from, request.command) {
            Ok(value) => Some(protocol::encode_reply(id, Ok(value))),
            Err(refused) => Some(self.refuse_request(id, refused)),
        }
    }

    fn refuse_request(&self, id: u64, refused: RequestError) -> Value {
        let term = self.permission.term();
        log::info(format_args!("refused in term {term}: {}: {}", refused.code, refused.message));
        protocol::encode_reply(id, Err(refused))
    }

    fn run_command(&mut self, from: ClientToken, command: Command) -> RequestResult {
        match command {
            Command::Start(_) => unreachable!("carried out by `start`"),
            Command::Extend { term, deadline_s, counted_s } => {
                self.extend_deadline(term, deadline_s, counted_s)?;
                log::debug(format_args!("term {term}: until {deadline_s:.3}"));
            }
            Command::Lift { term } => {
                self.permission.lift_deadline(term)?;
                log::info(format_args!("term {term}: no deadline"));
            }
            Command::SetRole { role, term } => self.set_role(role, term)?,
            Command::Stop { mode } => {
                if self.postmaster.is_none() {
                    return Err(RequestError::new("not_running", "no postmaster is running"));
                }
                self.signal_postmaster(mode.signal());
            }
            Command::Void => self.revoke_permission(),
            Command::Kill => {
                if !self.is_tree_empty() {
                    self.kill_tree();
                }
            }
            Command::Status => return Ok(self.build_status()),
            Command::Subscribe => {
                if let Some(client) = self.clients.get_mut(&from) {
                    client.subscribed = true;
                }
            }
            Command::Heartbeat { to } => match &mut self.resources.heartbeat {
                Some(heartbeat) => heartbeat.set_receivers(to),
                None => return Err(RequestError::new("no_key", "started without --heartbeat-key")),
            },
        }
        Ok(json!({}))
    }

    /// Sets a new deadline, unless the clock has jumped since it began to count (S1).
    fn extend_deadline(
        &mut self,
        term: u64,
        deadline_s: f64,
        counted_s: Option<f64>,
    ) -> Result<(), GrantRefusal> {
        self.permission.refuse_stale_deadline(counted_s)?;
        self.permission.extend_deadline(term, deadline_s, syscalls::now_s())
    }

    /// Ends the permission, and stops Postgres even if it is a standby.
    fn revoke_permission(&mut self) {
        if self.permission.end_reason().is_some() && (self.is_tree_empty() || self.is_fencing()) {
            return;
        }
        let primary = self.postgres_role() == Some(Role::Primary);
        self.permission.revoke(primary);
        self.on_permission_ended(EndReason::Void, true);
    }

    fn set_role(&mut self, role: Role, term: u64) -> Result<(), RequestError> {
        let allowed = self.permission.allows_primary(term, syscalls::now_s());
        let known = self.permission.term();
        let Some(running) = &mut self.postmaster else {
            return Err(RequestError::new("not_running", "no postmaster is running"));
        };
        if term < known {
            return Err(RequestError::new(
                "older_term",
                format!("the fence is already in term {known}"),
            ));
        }
        match (running.role, role) {
            (Role::Primary, Role::Standby) => {
                let words = "a primary becomes a standby only by a restart";
                Err(RequestError::new("still_primary", words))
            }
            (_, Role::Primary) if !allowed => Err(no_permission_error(term)),
            _ => {
                running.role = role;
                log::info(format_args!("term {term}: PostgreSQL now runs as {role:?}"));
                Ok(())
            }
        }
    }

    fn start_postgres(
        &mut self,
        start: &Start,
        from: ClientToken,
        id: u64,
    ) -> Result<(), RequestError> {
        self.check_start(start)?;
        self.check_permission(start)?;
        if let Some(Err(error)) = self.resources.netcut.as_mut().map(PortBlocker::recreate_rules) {
            log::warning(format_args!("the fence will be unable to block the port: {error}"));
        }
        let user = self.resources.change_user.then_some(&self.resources.user);
        let procs = self.resources.cgroup.as_ref().map(process_tree::Cgroup::procs_path);
        let failed = |words: String| RequestError::new("start_failed", words);
        let spawned = spawn::fork_postmaster(start, user, procs).map_err(failed)?;
        // A child exists from here on. Whatever fails, the fence must keep track of it.
        let pidfd = match syscalls::pidfd_open(spawned.pid) {
            Ok(pidfd) => pidfd,
            Err(error) => {
                self.remnants = Some(start.role);
                self.kill_tree();
                return Err(failed(error.to_string()));
            }
        };
        let watched = self.watch_exec(&spawned.outcome);
        self.postmaster = Some(Postmaster {
            pid: spawned.pid,
            pidfd,
            start_ticks: process_tree::start_ticks(spawned.pid),
            started_s: syscalls::now_s(),
            role: start.role,
            starting: Some(PendingStart { outcome: spawned.outcome, client: from, id }),
            failed: false,
        });
        if let Err(errno) = watched {
            self.kill_tree();
            return Err(failed(errno.to_string()));
        }
        Ok(())
    }

    /// Checks that a start request is valid, and that no earlier Postgres is in its way.
    fn check_start(&mut self, start: &Start) -> Result<(), RequestError> {
        if self.leaving {
            return Err(RequestError::new("leaving", "this fence is shutting down"));
        }
        let user = &self.resources.user;
        if start.uid != user.uid || !user.groups.contains(&start.gid) {
            let words = format!("this fence starts processes only as uid {}", user.uid);
            return Err(RequestError::new("wrong_user", words));
        }
        if !start.argv.first().is_some_and(|program| program.starts_with('/')) {
            return Err(RequestError::new("bad_request", "the program's path is not absolute"));
        }
        if let Some(running) = &self.postmaster {
            let words = format!("postmaster {} is already running", running.pid);
            return Err(RequestError::new("already_running", words));
        }
        if self.remnants.is_none() {
            self.find_foreign_postgres(start);
        }
        if self.remnants.is_some() {
            let words = "processes of an earlier PostgreSQL are still running; `kill` ends them";
            return Err(RequestError::new("remnants", words));
        }
        Ok(())
    }

    /// Finds Postgres processes that use the directory but are not the fence's children. They count
    /// as remnants.
    fn find_foreign_postgres(&mut self, start: &Start) {
        let arguments = start.argv.iter().skip(1).map(Path::new);
        let places: Vec<&Path> = arguments.chain([start.directory.as_path()]).collect();
        self.strangers = process_tree::find_foreign_postgres(&places);
        for (pid, _) in &self.strangers {
            log::warning(format_args!("another PostgreSQL (process {pid}) uses this directory"));
            self.remnants = Some(Role::Primary);
        }
    }

    /// Checks the permission for a start. A primary needs one for exactly its term. A standby only
    /// needs a term that is not old.
    fn check_permission(&mut self, start: &Start) -> Result<(), RequestError> {
        let now_s = syscalls::now_s();
        match (start.role, start.deadline_s) {
            (Role::Standby, _) => self.permission.follow_term(start.term)?,
            (Role::Primary, Some(deadline_s)) => {
                self.extend_deadline(start.term, deadline_s, start.counted_s)?;
            }
            (Role::Primary, None) if start.term < self.permission.term() => {
                let words = format!("the fence is already in term {}", self.permission.term());
                return Err(RequestError::new("older_term", words));
            }
            (Role::Primary, None) => {}
        }
        if start.role == Role::Primary && !self.permission.allows_primary(start.term, now_s) {
            return Err(no_permission_error(start.term));
        }
        Ok(())
    }

    fn build_status(&self) -> Value {
        let resources = &self.resources;
        let running = self.postmaster.as_ref();
        let heartbeat = resources.heartbeat.as_ref();
        let subscribed = |client: &&ControlClient| client.subscribed;
        let missing = [&resources.protection.refused[..], &resources.missing[..]].concat();
        json!({
            "node": resources.node,
            "version": env!("CARGO_PKG_VERSION"),
            "fence_pid": std::process::id(),
            "fence_started_s": resources.started_s,
            "boottime_s": syscalls::now_s(),
            "pid": running.map(|running| running.pid.as_raw()),
            "started_s": running.map(|running| running.started_s),
            "start_ticks": running.and_then(|running| running.start_ticks),
            "role": self.postgres_role(),
            "tree_empty": self.is_tree_empty(),
            "term": self.permission.term(),
            "deadline_s": match self.permission.grant() {
                Grant::Until(deadline_s) => Some(deadline_s),
                Grant::Nothing | Grant::Lifted => None,
            },
            "verdict": self.permission_state(),
            "ended_by": self.permission.end_reason().map(EndReason::as_str),
            "level": self.fencing_level(),
            "mlocked": resources.protection.mlocked,
            "oom_protected": resources.protection.oom_protected,
            "realtime": resources.protection.realtime,
            "cgroup": resources.cgroup.is_some(),
            "port_cut": resources.netcut.as_ref().is_some_and(PortBlocker::is_blocking),
            "watchdog_timeout_s": resources.watchdog.as_ref().and_then(|dog| dog.timeout_s),
            "missing": missing,
            "last_exit": self.last_exit.map(|exit| json!({
                "pid": exit.pid.as_raw(), "exit_code": exit.code, "signal": exit.signal,
                "boottime_s": exit.boottime_s,
            })),
            "subscribers": self.clients.values().filter(subscribed).count(),
            "heartbeats": {
                "to": heartbeat.map_or_else(Vec::new, |beat| beat.receivers().to_vec()),
                "sent": heartbeat.map_or(0, |beat| beat.sent),
                "failed": heartbeat.map_or(0, |beat| beat.failed),
            },
        })
    }

    fn permission_state(&self) -> &'static str {
        match (self.permission.end_reason(), self.permission.grant()) {
            (Some(_), _) => "expired",
            (None, Grant::Nothing) => "none",
            (None, Grant::Until(_)) => "armed",
            (None, Grant::Lifted) => "lifted",
        }
    }

    /// Names the fencing levels in effect. A level after SIGKILL counts only if it was tested and
    /// works.
    fn fencing_level(&self) -> String {
        let mut level = String::from("fence");
        if self.resources.netcut.as_ref().is_some_and(|netcut| netcut.check_rules().is_ok()) {
            level.push_str("+nft");
        }
        if self.resources.watchdog.as_ref().is_some_and(|dog| dog.timeout_s.is_some()) {
            level.push_str("+watchdog");
        }
        level
    }
}

fn no_permission_error(term: u64) -> RequestError {
    let words = format!("no valid permission to run a primary in term {term}");
    RequestError::new("no_permission", words)
}
