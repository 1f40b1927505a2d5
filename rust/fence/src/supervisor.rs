//! The fence's event loop: it checks the clocks, and serves children and clients.
//!
//! After every wake-up it reads both clocks before it does anything else. So no request, however
//! long it was queued, can hide a deadline or a pause of the machine.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::timerfd::TimerFd;
use nix::unistd::Pid;
use serde_json::json;

use crate::control_socket::{ControlClient, ControlSocket};
use crate::deadline::{ClockVerdict, EndReason, Permission};
use crate::escalation::{Escalation, StopStep};
use crate::heartbeat::{Heartbeat, HeartbeatPayload};
use crate::log;
use crate::port_blocker::PortBlocker;
use crate::process_tree::Cgroup;
use crate::protocol::Role;
use crate::spawn::OsUser;
use crate::syscalls::{self, Alarm, OverloadProtection};
use crate::systemd_beat::SystemdBeat;
use crate::watchdog::Watchdog;

/// The interval of heartbeats, clock checks, and checks for exited processes.
const TICK: Duration = Duration::from_millis(100);
/// The watchdog is petted once in this many ticks.
const PET_EVERY: u64 = 5;
const TELL_SYSTEMD_EVERY: u64 = 50;
pub const CLIENTS_MAX: usize = 64;

const SIGNALS: u64 = 0;
const ALARM: u64 = 1;
const TICKS: u64 = 2;
const CLOCK_SET: u64 = 3;
const DOOR: u64 = 4;
const EXEC: u64 = 5;
const FIRST_CLIENT: ClientToken = 16;

/// Identifies a client. Unlike a descriptor, it is never reused.
pub type ClientToken = u64;

/// The resources that are set up once, at the start.
pub struct Resources {
    pub node: String,
    pub user: OsUser,
    /// The fence runs as root, so Postgres must change to `user`.
    pub change_user: bool,
    pub started_s: f64,
    pub protection: OverloadProtection,
    pub listener: ControlSocket,
    pub cgroup: Option<Cgroup>,
    pub netcut: Option<PortBlocker>,
    pub watchdog: Option<Watchdog>,
    pub heartbeat: Option<Heartbeat>,
    pub systemd: Option<SystemdBeat>,
    /// A message for each requested feature that is not available.
    pub missing: Vec<String>,
}

/// The postmaster, from its fork to its exit.
pub struct Postmaster {
    pub pid: Pid,
    pub pidfd: OwnedFd,
    pub start_ticks: Option<u64>,
    pub started_s: f64,
    pub role: Role,
    pub starting: Option<PendingStart>,
    /// The child failed before it became Postgres.
    pub failed: bool,
}

/// A start request that waits for the outcome of exec.
pub struct PendingStart {
    pub outcome: OwnedFd,
    pub client: ClientToken,
    pub id: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct PostmasterExit {
    pub pid: Pid,
    pub code: Option<i32>,
    pub signal: Option<i32>,
    pub boottime_s: f64,
}

pub struct Supervisor {
    pub resources: Resources,
    pub permission: Permission,
    pub postmaster: Option<Postmaster>,
    /// The role of a postmaster that has exited, while some of its processes may be alive.
    pub remnants: Option<Role>,
    /// Postgres processes that use the data directory, and are not the fence's children.
    pub strangers: Vec<(Pid, OwnedFd)>,
    pub escalation: Option<Escalation>,
    pub killing: bool,
    pub leaving: bool,
    pub last_exit: Option<PostmasterExit>,
    pub clients: BTreeMap<ClientToken, ControlClient>,
    pub next_client: ClientToken,
    epoll: Epoll,
    pub signals: SignalFd,
    alarm: Alarm,
    ticks: Alarm,
    clock_set: TimerFd,
    tick_count: u64,
}

impl Supervisor {
    pub fn new(resources: Resources) -> nix::Result<Self> {
        let mut set = SigSet::empty();
        for signal in [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP] {
            set.add(signal);
        }
        set.thread_block()?;
        // If our parent ignored SIGCHLD, the kernel would reap the postmaster and tell us nothing.
        // SAFETY: the default action runs none of our code.
        unsafe { libc::signal(libc::SIGCHLD, libc::SIG_DFL) };
        let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
        let supervisor = Self {
            resources,
            permission: Permission::new(),
            postmaster: None,
            remnants: None,
            strangers: Vec::new(),
            escalation: None,
            killing: false,
            leaving: false,
            last_exit: None,
            clients: BTreeMap::new(),
            next_client: FIRST_CLIENT,
            epoll: Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?,
            signals: SignalFd::with_flags(&set, flags)?,
            alarm: Alarm::new()?,
            ticks: Alarm::new()?,
            clock_set: syscalls::open_clock_set_timer()?,
            tick_count: 0,
        };
        supervisor.ticks.fire_every(TICK)?;
        supervisor.watch_fd(&supervisor.signals, SIGNALS)?;
        supervisor.watch_fd(supervisor.alarm.fd(), ALARM)?;
        supervisor.watch_fd(supervisor.ticks.fd(), TICKS)?;
        supervisor.watch_fd(&supervisor.clock_set, CLOCK_SET)?;
        supervisor.watch_fd(&supervisor.resources.listener.fd, DOOR)?;
        Ok(supervisor)
    }

    /// Runs until the fence is asked to exit and Postgres has stopped.
    pub fn run(mut self) -> nix::Result<()> {
        self.kill_orphans();
        let mut events = [EpollEvent::empty(); 32];
        loop {
            let count = match self.epoll.wait(&mut events, EpollTimeout::NONE) {
                Ok(count) => count,
                Err(nix::Error::EINTR) => 0,
                Err(errno) => return Err(errno),
            };
            self.enforce_deadline();
            for event in &events[..count] {
                self.on_epoll_event(event.data(), event.events());
                // A request may have moved the deadline, even into the past.
                self.enforce_deadline();
            }
            if self.leaving && self.is_tree_empty() {
                self.release_resources();
                return Ok(());
            }
            self.rearm_alarm()?;
        }
    }

    pub fn on_epoll_event(&mut self, token: u64, flags: EpollFlags) {
        match token {
            SIGNALS => self.on_signals(),
            ALARM => self.alarm.acknowledge(),
            TICKS => {
                self.on_heartbeat_timer();
                self.tell_systemd();
            }
            CLOCK_SET => {
                if let Err(errno) = syscalls::arm_clock_set_timer(&self.clock_set) {
                    log::warning(format_args!("can no longer watch the wall clock: {errno}"));
                }
            }
            DOOR => self.accept_clients(),
            EXEC => self.on_exec_result(),
            // Skip the requests of a client that has hung up. Carried out late, one might undo a
            // newer request.
            client if flags.contains(EpollFlags::EPOLLHUP) => {
                self.remove_client(client);
            }
            client => self.read_requests(client),
        }
    }

    fn tell_systemd(&self) {
        if let (Some(systemd), 1) = (&self.resources.systemd, self.tick_count % TELL_SYSTEMD_EVERY)
            && let Err(error) = systemd.send_beat(self.postgres_role() == Some(Role::Primary))
        {
            log::warning(format_args!("could not notify systemd: {error}"));
        }
    }

    pub fn watch_fd(&self, fd: impl AsFd, token: u64) -> nix::Result<()> {
        self.epoll.add(fd, EpollEvent::new(EpollFlags::EPOLLIN, token))
    }

    pub fn unwatch_fd(&self, fd: impl AsFd) {
        if let Err(errno) = self.epoll.delete(fd) {
            log::warning(format_args!("epoll: {errno}"));
        }
    }

    /// Watches the pipe that reports the outcome of exec.
    pub fn watch_exec(&self, outcome: &OwnedFd) -> nix::Result<()> {
        self.watch_fd(outcome, EXEC)
    }

    /// Sets the alarm to the deadline or the next escalation step, whichever is first.
    fn rearm_alarm(&self) -> nix::Result<()> {
        let deadline_s = self.permission.deadline_s();
        let step_s = self.escalation.as_ref().and_then(Escalation::next_step_at_s);
        let next_s = match (deadline_s, step_s) {
            (Some(deadline_s), Some(step_s)) => Some(deadline_s.min(step_s)),
            (one, other) => one.or(other),
        };
        self.alarm.fire_at(next_s)
    }

    // ------------------------------------------------------------------ time

    /// Checks the permission against the clocks, and takes the escalation steps that are due.
    pub fn enforce_deadline(&mut self) {
        let at = syscalls::read_clocks();
        let primary = self.postgres_role() == Some(Role::Primary);
        if let ClockVerdict::Ended(why) = self.permission.check_clocks(at, primary) {
            self.on_permission_ended(why, primary);
        }
        while let Some(step) =
            self.escalation.as_mut().and_then(|steps| steps.take_due_step(at.boottime_s))
        {
            self.run_stop_step(step);
        }
    }

    /// Reports that the permission has ended, and stops Postgres if `stop` is set. A standby may
    /// keep running, because it acknowledges no commits to clients.
    pub fn on_permission_ended(&mut self, why: EndReason, stop: bool) {
        let term = self.permission.term();
        let words = why.as_str();
        log::warning(format_args!("the permission of term {term} has ended: {words}"));
        self.broadcast_event(&json!({"event": "fenced", "term": term, "why": words}));
        if stop && !self.is_tree_empty() && !self.is_fencing() {
            self.escalation = Some(Escalation::for_fencing(syscalls::now_s()));
        }
    }

    /// Whether Postgres is being stopped for lack of a permission. A second stop must not give it
    /// more time.
    pub fn is_fencing(&self) -> bool {
        self.escalation.as_ref().is_some_and(Escalation::is_fencing)
    }

    fn run_stop_step(&mut self, step: StopStep) {
        match step {
            StopStep::Fast => self.signal_postmaster(libc::SIGINT),
            StopStep::Quit if self.postmaster.is_some() => self.signal_postmaster(libc::SIGQUIT),
            // Without a postmaster, nothing would pass SIGQUIT on to its children.
            StopStep::Quit | StopStep::Kill => self.kill_tree(),
            StopStep::Cut => self.block_port(),
        }
    }

    fn block_port(&mut self) {
        let Some(netcut) = &mut self.resources.netcut else {
            return;
        };
        match netcut.block_port() {
            Ok(()) => log::error("PostgreSQL survived SIGKILL: its port is now blocked"),
            Err(error) => log::error(format_args!("could not block the port: {error}")),
        }
    }

    fn on_heartbeat_timer(&mut self) {
        self.ticks.acknowledge();
        self.tick_count += 1;
        if self.remnants.is_some() || self.killing {
            self.reap_children();
        }
        let payload = HeartbeatPayload {
            term: self.permission.term(),
            postgres_alive: self.postmaster.is_some(),
            boottime_s: syscalls::now_s(),
        };
        if let Some(heartbeat) = &mut self.resources.heartbeat {
            heartbeat.send(payload);
        }
        if self.tick_count.is_multiple_of(PET_EVERY) {
            self.pet_watchdog();
        }
    }

    /// Pets the watchdog, unless a fenced Postgres is still alive.
    fn pet_watchdog(&mut self) {
        if self.is_fencing() && !self.is_tree_empty() {
            return;
        }
        if let Some(Err(error)) = self.resources.watchdog.as_mut().map(Watchdog::pet) {
            log::warning(format_args!("could not pet the watchdog: {error}"));
        }
    }

    fn release_resources(&mut self) {
        self.resources.listener.remove_file();
        if let Some(cgroup) = &self.resources.cgroup {
            cgroup.remove();
        }
        if let Some(Err(error)) = self.resources.netcut.as_mut().map(PortBlocker::delete_table) {
            log::warning(format_args!("could not remove the nftables table: {error}"));
        }
        if let Some(Err(error)) = self.resources.watchdog.take().map(Watchdog::disarm) {
            log::error(format_args!("the watchdog is still armed: {error}"));
        }
        log::info("ended");
    }
}
