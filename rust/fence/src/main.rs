//! The fence: the parent process of Postgres. It stops a primary when its permission ends.
//!
//! It is separate from the agent, which may crash, hang, be upgraded or run out of memory. None of
//! that may disturb Postgres, or let a primary outlive its permission. So the fence does very
//! little: it has one thread and one loop, locks its memory, and reads nothing from a disk after
//! its start.
//!
//! Reading order: `deadline.rs` (the rule), `supervisor.rs` (the loop), `commands.rs`,
//! `child_processes.rs`.

mod child_processes;
mod client_requests;
mod commands;
mod control_socket;
mod deadline;
mod escalation;
mod heartbeat;
mod log;
mod options;
mod port_blocker;
mod process_tree;
mod protocol;
mod spawn;
mod supervisor;
mod syscalls;
mod systemd_beat;
mod watchdog;

use std::ffi::CString;
use std::io;
use std::process::ExitCode;

use nix::unistd::{Uid, geteuid, getgrouplist};

use crate::control_socket::ControlSocket;
use crate::heartbeat::Heartbeat;
use crate::options::{CliAction, Options};
use crate::port_blocker::PortBlocker;
use crate::process_tree::Cgroup;
use crate::spawn::OsUser;
use crate::supervisor::{Resources, Supervisor};
use crate::systemd_beat::SystemdBeat;
use crate::watchdog::Watchdog;

// Exit codes from sysexits.h.
const USAGE_ERROR: u8 = 64;
const CANT_START: u8 = 71;

fn main() -> ExitCode {
    let options = match options::parse(std::env::args_os().skip(1)) {
        Ok(CliAction::Run(options)) => options,
        Ok(CliAction::Print(text)) => {
            print!("{text}");
            return ExitCode::SUCCESS;
        }
        Err(error) => {
            eprintln!("flightmode-fence: {error}\n{}", options::USAGE);
            return ExitCode::from(USAGE_ERROR);
        }
    };
    log::set_min_level(options.log_level);
    match open_resources(&options).and_then(run_supervisor) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            log::error(error);
            ExitCode::from(CANT_START)
        }
    }
}

fn run_supervisor(resources: Resources) -> io::Result<()> {
    let supervisor = Supervisor::new(resources)?;
    log::info("ready");
    Ok(supervisor.run()?)
}

/// Sets up everything that needs a disk, another program or a name lookup. This happens only once.
fn open_resources(options: &Options) -> io::Result<Resources> {
    let user = look_up_user(options.postgres_uid)?;
    let listener = ControlSocket::open(&options.socket, user.uid)
        .map_err(|error| io::Error::other(format!("{}: {error}", options.socket.display())))?;
    let started_s = syscalls::now_s();
    let mut missing = Vec::new();
    let netcut = options.nft.as_ref();
    let netcut = check_optional_feature(
        &mut missing,
        "nft",
        netcut.map(|(table, port)| PortBlocker::create_table(table, *port)),
    );
    let cgroup =
        check_optional_feature(&mut missing, "cgroup", options.cgroup.as_deref().map(Cgroup::open));
    let heartbeat = match &options.heartbeat_key {
        Some(key) => Some(
            Heartbeat::open(&options.node, key, started_s)
                .map_err(|error| io::Error::other(format!("{}: {error}", key.display())))?,
        ),
        None => None,
    };
    let systemd = std::env::var_os("NOTIFY_SOCKET").map(SystemdBeat::connect);
    let systemd = check_optional_feature(&mut missing, "systemd", systemd);
    nix::sys::prctl::set_child_subreaper(true)?;
    let protection = syscalls::protect_from_overload();
    // Open the watchdog last. If the start failed after that, the machine would be reset.
    let dog = options.watchdog.as_ref();
    let watchdog = check_optional_feature(
        &mut missing,
        "watchdog",
        dog.map(|(path, s)| Watchdog::open(path, *s)),
    );
    for words in protection.refused.iter().chain(&missing) {
        log::warning(format_args!("not available: {words}"));
    }
    Ok(Resources {
        node: options.node.clone(),
        user,
        change_user: geteuid().is_root(),
        started_s,
        protection,
        listener,
        cgroup,
        netcut,
        watchdog,
        heartbeat,
        systemd,
        missing,
    })
}

/// Returns an optional feature if it could be set up. A failure is added to `missing`, and is not
/// fatal.
fn check_optional_feature<T>(
    missing: &mut Vec<String>,
    what: &str,
    tried: Option<io::Result<T>>,
) -> Option<T> {
    tried?.map_err(|error| missing.push(format!("{what}: {error}"))).ok()
}

/// Looks up the user that Postgres runs as. It must not be root.
fn look_up_user(asked: Option<u32>) -> io::Result<OsUser> {
    let own = geteuid();
    let uid = asked.map_or(own, Uid::from_raw);
    if uid.is_root() {
        return Err(io::Error::other("PostgreSQL must not run as root: pass --postgres-uid"));
    }
    if !own.is_root() && uid != own {
        return Err(io::Error::other("only root can run PostgreSQL as another user"));
    }
    let found = nix::unistd::User::from_uid(uid)?;
    let found =
        found.ok_or_else(|| io::Error::other(format!("there is no user with uid {uid}")))?;
    let name = CString::new(found.name)?;
    let groups = getgrouplist(&name, found.gid)?;
    Ok(OsUser {
        uid: uid.as_raw(),
        gid: found.gid.as_raw(),
        groups: groups.into_iter().map(nix::unistd::Gid::as_raw).collect(),
    })
}
