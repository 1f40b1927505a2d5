//! Safe wrappers for the system calls that no crate offers in the form that the fence needs.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::time::Duration;

use nix::sys::mman::{MlockAllFlags, mlockall};
use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::time::clock_gettime;
use nix::unistd::Pid;

use crate::deadline::ClockReading;

/// Reads both clocks, one right after the other.
pub fn read_clocks() -> ClockReading {
    ClockReading {
        boottime_s: read_clock_s(nix::time::ClockId::CLOCK_BOOTTIME),
        realtime_s: read_clock_s(nix::time::ClockId::CLOCK_REALTIME),
    }
}

/// `CLOCK_BOOTTIME` in seconds.
pub fn now_s() -> f64 {
    read_clocks().boottime_s
}

fn read_clock_s(clock: nix::time::ClockId) -> f64 {
    // This can't fail: both clocks exist on every Linux that has pidfd.
    clock_gettime(clock).map_or(f64::INFINITY, |spec| Duration::from(spec).as_secs_f64())
}

/// A timer on `CLOCK_BOOTTIME` that can be rescheduled.
pub struct Alarm {
    timer: TimerFd,
}

impl Alarm {
    pub fn new() -> nix::Result<Self> {
        let timer = TimerFd::new(ClockId::CLOCK_BOOTTIME, timer_flags())?;
        Ok(Self { timer })
    }

    /// Fires at `at_s`, or at once if that has passed. `None` disarms it.
    pub fn fire_at(&self, at_s: Option<f64>) -> nix::Result<()> {
        let Some(at_s) = at_s else {
            return self.timer.unset();
        };
        // Zero would disarm the timer, and a distant time must fit into a timespec.
        let at = Duration::from_secs_f64(at_s.clamp(1e-6, 1e15));
        let expiration = Expiration::OneShot(TimeSpec::from_duration(at));
        self.timer.set(expiration, TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }

    /// Fires every `period`.
    pub fn fire_every(&self, period: Duration) -> nix::Result<()> {
        let expiration = Expiration::Interval(TimeSpec::from_duration(period));
        self.timer.set(expiration, TimerSetTimeFlags::empty())
    }

    /// Acknowledges that it has fired.
    pub fn acknowledge(&self) {
        drain_timer(self.timer.as_fd_raw());
    }

    pub fn fd(&self) -> &TimerFd {
        &self.timer
    }
}

/// A descriptor that becomes readable when the wall clock is set (`timerfd_create(2)`).
pub fn open_clock_set_timer() -> nix::Result<TimerFd> {
    let timer = TimerFd::new(ClockId::CLOCK_REALTIME, timer_flags())?;
    arm_clock_set_timer(&timer)?;
    Ok(timer)
}

/// Arms [`open_clock_set_timer`] again.
pub fn arm_clock_set_timer(timer: &TimerFd) -> nix::Result<()> {
    drain_timer(timer.as_fd_raw());
    let never = Expiration::OneShot(TimeSpec::from_duration(Duration::from_secs(1 << 40)));
    let flags = TimerSetTimeFlags::TFD_TIMER_ABSTIME | TimerSetTimeFlags::TFD_TIMER_CANCEL_ON_SET;
    timer.set(never, flags)
}

fn timer_flags() -> TimerFlags {
    TimerFlags::TFD_NONBLOCK | TimerFlags::TFD_CLOEXEC
}

trait AsFdRaw {
    fn as_fd_raw(&self) -> libc::c_int;
}

impl AsFdRaw for TimerFd {
    fn as_fd_raw(&self) -> libc::c_int {
        use std::os::fd::AsFd;
        self.as_fd().as_raw_fd()
    }
}

fn drain_timer(fd: libc::c_int) {
    let mut count = [0_u8; 8];
    // SAFETY: the pointer and length are those of `count`. The descriptor does not block.
    unsafe { libc::read(fd, count.as_mut_ptr().cast(), count.len()) };
}

/// Opens a handle to a process. Unlike a pid, it can never refer to another process.
pub fn pidfd_open(pid: Pid) -> io::Result<OwnedFd> {
    // SAFETY: no pointers; a descriptor that is returned is new and ours (close-on-exec).
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid.as_raw(), 0) };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: as above.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as libc::c_int) })
}

pub fn pidfd_signal(pidfd: &OwnedFd, signal: libc::c_int) -> io::Result<()> {
    // SAFETY: the descriptor lives as long as the borrow; a null siginfo is allowed.
    let done = unsafe {
        let none = std::ptr::null::<libc::siginfo_t>();
        libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, none, 0)
    };
    if done < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

/// What protects this process on an overloaded machine.
#[derive(Clone, Debug, Default)]
pub struct OverloadProtection {
    /// Its current and future pages are locked in memory.
    pub mlocked: bool,
    /// The OOM killer never picks it.
    pub oom_protected: bool,
    /// It has real-time priority.
    pub realtime: bool,
    /// A message for each protection that was refused.
    pub refused: Vec<String>,
}

/// Requests each protection. A refusal is recorded, and does not stop the fence from starting.
pub fn protect_from_overload() -> OverloadProtection {
    let mut refused = Vec::new();
    let mut note = |what: &str, outcome: Result<(), String>| {
        let granted = outcome.is_ok();
        if let Err(why) = outcome {
            refused.push(format!("{what}: {why}"));
        }
        granted
    };
    let mlocked = note("mlockall", lock_memory());
    let oom = fs::write("/proc/self/oom_score_adj", "-1000").map_err(|e| e.to_string());
    let oom_protected = note("oom_score_adj", oom);
    let realtime = note("SCHED_RR", set_realtime_priority());
    if let Err(errno) = nix::sys::prctl::set_name(&CString::from(c"fm-fence")) {
        note("PR_SET_NAME", Err(errno.to_string()));
    }
    OverloadProtection { mlocked, oom_protected, realtime, refused }
}

fn lock_memory() -> Result<(), String> {
    // With a limit on locked memory, MCL_FUTURE makes allocations fail once it is reached.
    if !nix::unistd::geteuid().is_root() {
        let _ = mlockall(MlockAllFlags::MCL_CURRENT);
        return Err("needs root to lock future pages; at most the current pages are locked".into());
    }
    mlockall(MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE).map_err(|e| e.to_string())
}

fn set_realtime_priority() -> Result<(), String> {
    // SAFETY: a zeroed `sched_param` is valid, and it outlives the call.
    let done = unsafe {
        let mut param: libc::sched_param = std::mem::zeroed();
        param.sched_priority = 1;
        // Children start as ordinary processes.
        let policy = libc::SCHED_RR | libc::SCHED_RESET_ON_FORK;
        libc::sched_setscheduler(0, policy, &raw const param)
    };
    if done < 0 {
        return Err(io::Error::last_os_error().to_string());
    }
    Ok(())
}
