//! Starts the postmaster: forks, changes the user, and calls exec.
//!
//! The order in the child matters. Steps that need root come before the change of user. The
//! parent-death signal comes after it, because a change of credentials clears it (prctl(2),
//! `PR_SET_PDEATHSIG`). Then the child checks that its parent is still alive.
//!
//! The log is opened after the change of user: root must not open a path that this user has chosen.

use std::ffi::{CString, NulError};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;

use libc::c_int;
use nix::fcntl::OFlag;
use nix::unistd::{ForkResult, Pid, fork, pipe2};

use crate::protocol::Start;

/// The user that the postmaster runs as.
#[derive(Clone, Debug)]
pub struct OsUser {
    pub uid: libc::uid_t,
    pub gid: libc::gid_t,
    /// All its groups, including the primary one.
    pub groups: Vec<libc::gid_t>,
}

/// A child that is about to be the postmaster.
pub struct ForkedChild {
    pub pid: Pid,
    /// A pipe that closes empty if exec succeeds. Otherwise it carries the failure.
    pub outcome: OwnedFd,
}

/// The child's steps that can fail, in order. The pipe carries the index of the failed one.
const STEPS: [&str; 9] = [
    "start a session",
    "join the cgroup",
    "change the user",
    "ask for the parent-death signal",
    "find its parent",
    "enter the directory",
    "open the log",
    "attach the log",
    "execute the program",
];

/// Formats the child's report of a failure.
pub fn describe_failure(report: &[u8]) -> String {
    let [step, rest @ ..] = report else {
        return "the child process exited without a report".into();
    };
    let what = STEPS.get(usize::from(*step)).unwrap_or(&"continue");
    let errno = rest.try_into().map_or(0, i32::from_ne_bytes);
    format!("could not {what}: {}", std::io::Error::from_raw_os_error(errno))
}

/// Everything the child needs, allocated before the fork.
struct ExecPlan {
    argv: Vec<CString>,
    env: Vec<CString>,
    directory: CString,
    log: CString,
    user: Option<OsUser>,
    cgroup_procs: Option<CString>,
    parent: libc::pid_t,
}

impl ExecPlan {
    fn new(
        start: &Start,
        user: Option<&OsUser>,
        cgroup_procs: Option<&CString>,
    ) -> Result<Self, NulError> {
        let env: Vec<String> =
            start.env.iter().map(|(key, value)| format!("{key}={value}")).collect();
        Ok(Self {
            argv: to_c_strings(&start.argv)?,
            env: to_c_strings(&env)?,
            directory: CString::new(start.directory.as_os_str().as_bytes())?,
            log: CString::new(start.log.as_os_str().as_bytes())?,
            user: user.cloned(),
            cgroup_procs: cgroup_procs.cloned(),
            parent: nix::unistd::getpid().as_raw(),
        })
    }
}

fn to_c_strings(list: &[String]) -> Result<Vec<CString>, NulError> {
    list.iter().map(|text| CString::new(text.as_str())).collect()
}

/// Forks the child, and returns before its exec. Without a `user`, it keeps the fence's own.
pub fn fork_postmaster(
    start: &Start,
    user: Option<&OsUser>,
    cgroup_procs: Option<&CString>,
) -> Result<ForkedChild, String> {
    let plan = ExecPlan::new(start, user, cgroup_procs).map_err(|error| error.to_string())?;
    let argv = to_pointer_array(&plan.argv);
    let env = to_pointer_array(&plan.env);
    let (read, write) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK).map_err(|e| e.to_string())?;
    // SAFETY: the process has one thread, and the child calls only async-signal-safe functions, on
    // memory that was prepared above.
    match unsafe { fork() } {
        Err(errno) => Err(errno.to_string()),
        Ok(ForkResult::Parent { child }) => Ok(ForkedChild { pid: child, outcome: read }),
        Ok(ForkResult::Child) => {
            // SAFETY: as above; it never returns.
            unsafe { exec_postmaster(&plan, &argv, &env, write.as_raw_fd()) }
        }
    }
}

fn to_pointer_array(texts: &[CString]) -> Vec<*const libc::c_char> {
    let ends = std::iter::once(std::ptr::null());
    texts.iter().map(|text| text.as_ptr()).chain(ends).collect()
}

/// Runs in the child, and never returns.
///
/// # Safety
/// Call it only in a freshly forked child of a single-threaded process.
unsafe fn exec_postmaster(
    plan: &ExecPlan,
    argv: &[*const libc::c_char],
    env: &[*const libc::c_char],
    report: RawFd,
) -> ! {
    // SAFETY: all calls are async-signal-safe. All pointers point into `plan`, which outlives them.
    unsafe {
        exit_on_error(report, 0, libc::setsid());
        exit_on_error(report, 1, join_cgroup(plan.cgroup_procs.as_ref()));
        reset_signals_and_oom();
        if let Some(user) = &plan.user {
            exit_on_error(report, 2, libc::setgroups(user.groups.len(), user.groups.as_ptr()));
            exit_on_error(report, 2, libc::setresgid(user.gid, user.gid, user.gid));
            exit_on_error(report, 2, libc::setresuid(user.uid, user.uid, user.uid));
        }
        exit_on_error(report, 3, libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGQUIT));
        if libc::getppid() != plan.parent {
            exit_with_errno(report, 4, libc::ESRCH);
        }
        libc::umask(0o077);
        exit_on_error(report, 5, libc::chdir(plan.directory.as_ptr()));
        let flags =
            libc::O_WRONLY | libc::O_APPEND | libc::O_CREAT | libc::O_CLOEXEC | libc::O_NOFOLLOW;
        let log = exit_on_error(report, 6, libc::open(plan.log.as_ptr(), flags, 0o600));
        let null = exit_on_error(
            report,
            6,
            libc::open(c"/dev/null".as_ptr(), libc::O_RDONLY | libc::O_CLOEXEC),
        );
        exit_on_error(report, 7, libc::dup2(null, 0));
        exit_on_error(report, 7, libc::dup2(log, 1));
        exit_on_error(report, 7, libc::dup2(log, 2));
        libc::execve(argv[0], argv.as_ptr(), env.as_ptr());
        exit_with_errno(report, 8, *libc::__errno_location())
    }
}

/// Joins a cgroup, by writing 0 (the caller) to its `cgroup.procs`.
unsafe fn join_cgroup(procs: Option<&CString>) -> c_int {
    let Some(procs) = procs else { return 0 };
    // SAFETY: the path is a C string that outlives the call.
    unsafe {
        let fd = libc::open(procs.as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        if fd < 0 {
            return -1;
        }
        let written = libc::write(fd, b"0".as_ptr().cast(), 1);
        libc::close(fd);
        if written == 1 { 0 } else { -1 }
    }
}

/// Resets the signal handlers and the signal mask, and sets the server's OOM score.
///
/// The kernel counts the shared buffers against each process that has touched them, so at 0 it
/// would kill the server for the greed of smaller programs. -300 discounts 30 % of the memory.
/// Backends keep that score, because the death of one stops the server too.
unsafe fn reset_signals_and_oom() {
    // SAFETY: signal sets are initialised before use; failures of these are harmless.
    unsafe {
        for signal in 1..=64 {
            libc::signal(signal, libc::SIG_DFL);
        }
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
        let fd = libc::open(c"/proc/self/oom_score_adj".as_ptr(), libc::O_WRONLY | libc::O_CLOEXEC);
        if fd >= 0 {
            libc::write(fd, b"0".as_ptr().cast(), 1);
            // Only a fence with CAP_SYS_RESOURCE may go lower.
            libc::write(fd, b"-300".as_ptr().cast(), 4);
            libc::close(fd);
        }
    }
}

unsafe fn exit_on_error(report: RawFd, step: u8, outcome: c_int) -> c_int {
    if outcome < 0 {
        // SAFETY: errno belongs to this thread.
        unsafe { exit_with_errno(report, step, *libc::__errno_location()) }
    }
    outcome
}

unsafe fn exit_with_errno(report: RawFd, step: u8, errno: c_int) -> ! {
    let [a, b, c, d] = errno.to_ne_bytes();
    let words = [step, a, b, c, d];
    // SAFETY: the pointer and length are those of `words`. `_exit` runs none of the parent's
    // handlers.
    unsafe {
        libc::write(report, words.as_ptr().cast(), words.len());
        libc::_exit(127)
    }
}

#[cfg(test)]
mod tests {
    use super::describe_failure;

    #[test]
    fn a_failed_step_is_told_in_words() {
        let [a, b, c, d] = libc::ENOENT.to_ne_bytes();
        let words = describe_failure(&[8, a, b, c, d]);
        assert!(words.starts_with("could not execute the program: No such file"), "{words}");
    }

    #[test]
    fn a_silent_end_is_told_too() {
        assert_eq!(describe_failure(&[]), "the child process exited without a report");
    }
}
