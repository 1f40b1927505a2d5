//! Finds and kills all processes below the fence, without ever trusting a pid that could be reused.
//!
//! The fence is a child subreaper, so every orphan becomes its child. Having no child therefore
//! means that no Postgres process is left, even though backends start sessions of their own. A
//! child's pid can't be reused until the fence has waited for it.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use crate::syscalls;

/// The fields of /proc/PID/stat that the fence needs (proc(5)).
struct ProcStat {
    pid: libc::pid_t,
    name: String,
    parent: libc::pid_t,
    start_ticks: u64,
}

impl ProcStat {
    fn parse(line: &str) -> Option<Self> {
        // The name may contain parentheses and spaces. It ends at the last ")".
        let (head, tail) = line.rsplit_once(')')?;
        let (pid, name) = head.split_once('(')?;
        let fields: Vec<&str> = tail.split_ascii_whitespace().collect();
        Some(Self {
            pid: pid.trim().parse().ok()?,
            name: name.to_owned(),
            parent: fields.get(1)?.parse().ok()?,
            start_ticks: fields.get(19)?.parse().ok()?,
        })
    }

    fn read(pid: libc::pid_t) -> Option<Self> {
        Self::parse(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
    }
}

/// Lists all processes. Those that exit meanwhile are left out.
fn list_processes() -> impl Iterator<Item = ProcStat> {
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .filter_map(ProcStat::read)
}

/// A process's start time, in clock ticks since boot. With the pid, it identifies the process.
pub fn start_ticks(pid: Pid) -> Option<u64> {
    Some(ProcStat::read(pid.as_raw())?.start_ticks)
}

/// Sends SIGKILL to each child. Their children become the fence's when they exit, so call it again
/// then.
pub fn kill_children() {
    for child in list_children() {
        // SAFETY: no pointers. The pid can't be reused, because only this process waits for it.
        unsafe { libc::kill(child, libc::SIGKILL) };
    }
}

/// Lists the fence's children. The list may miss one while another exits (proc(5)); the call after
/// that exit finds it.
fn list_children() -> Vec<libc::pid_t> {
    // Prefer this file. Scanning all processes would cost milliseconds at each child's exit.
    if let Ok(list) = fs::read_to_string("/proc/thread-self/children") {
        return list.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).collect();
    }
    // A kernel without CONFIG_PROC_CHILDREN.
    let me = nix::unistd::getpid().as_raw();
    list_processes().filter(|process| process.parent == me).map(|process| process.pid).collect()
}

/// The device and inode of a path.
fn device_and_inode(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

/// Finds Postgres processes whose working directory is one of these, such as those of an earlier
/// fence.
pub fn find_foreign_postgres(places: &[&Path]) -> Vec<(Pid, OwnedFd)> {
    // Compare inodes, not paths: a container on this host may have a directory of the same name.
    let places: Vec<_> = places.iter().filter_map(|at| device_and_inode(at)).collect();
    list_processes()
        .filter(|process| process.name == "postgres")
        .filter_map(|process| {
            let pid = Pid::from_raw(process.pid);
            let pidfd = syscalls::pidfd_open(pid).ok()?;
            // Check after opening the pidfd, so that both refer to the same process.
            let at = device_and_inode(Path::new(&format!("/proc/{pid}/cwd")))?;
            let same = start_ticks(pid)? == process.start_ticks;
            (same && places.contains(&at)).then_some((pid, pidfd))
        })
        .collect()
}

/// A cgroup (version 2) that holds only Postgres.
pub struct Cgroup {
    directory: PathBuf,
    procs: CString,
    events: File,
    kill: Option<File>,
}

impl Cgroup {
    /// Creates the cgroup if it is missing. Opens its files now, so that no lookup is needed later.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let parent = directory.parent().unwrap_or(directory);
        if !parent.join("cgroup.procs").exists() {
            let words = format!("{} is not a cgroup2 directory", parent.display());
            return Err(io::Error::new(io::ErrorKind::NotFound, words));
        }
        match fs::create_dir(directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let procs = directory.join("cgroup.procs");
        fs::OpenOptions::new().write(true).open(&procs)?;
        let kill = fs::OpenOptions::new().write(true).open(directory.join("cgroup.kill"));
        Ok(Self {
            procs: CString::new(procs.into_os_string().into_encoded_bytes())?,
            events: File::open(directory.join("cgroup.events"))?,
            kill: kill.ok(),
            directory: directory.to_owned(),
        })
    }

    pub fn procs_path(&self) -> &CString {
        &self.procs
    }

    /// Whether it has a process. If that can't be read, the answer is yes.
    pub fn has_processes(&self) -> bool {
        let mut text = [0_u8; 256];
        match self.events.read_at(&mut text, 0) {
            Ok(length) => is_populated(&text[..length]),
            Err(_) => true,
        }
    }

    /// Sends SIGKILL to all its processes at once (Linux 5.14).
    pub fn kill_all(&self) -> io::Result<()> {
        match &self.kill {
            Some(file) => (&*file).write_all(b"1"),
            None => Ok(()),
        }
    }

    /// Removes the cgroup, if it is empty.
    pub fn remove(&self) {
        // This fails if a process is still in it, and then it should stay.
        let _ = fs::remove_dir(&self.directory);
    }
}

fn is_populated(events: &[u8]) -> bool {
    !String::from_utf8_lossy(events).lines().any(|line| line == "populated 0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stat_line_with_a_nasty_name_is_read() {
        let line = "42 (a) R (b) S 7 42 42 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 1 0 98765 1 2";
        let stat = ProcStat::parse(line).unwrap();
        assert_eq!((stat.pid, stat.parent, stat.start_ticks), (42, 7, 98765));
        assert_eq!(stat.name, "a) R (b");
    }

    #[test]
    fn we_are_found_with_our_parent() {
        let me = nix::unistd::getpid().as_raw();
        let found = list_processes().find(|process| process.pid == me).unwrap();
        assert_eq!(found.parent, nix::unistd::getppid().as_raw());
    }

    #[test]
    fn a_child_is_found_until_it_has_been_waited_for() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let pid = child.id() as libc::pid_t;
        assert!(list_children().contains(&pid));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!list_children().contains(&pid));
    }

    #[test]
    fn an_empty_cgroup_says_so() {
        assert!(!is_populated(b"populated 0\nfrozen 0\n"));
        assert!(is_populated(b"populated 1\nfrozen 0\n"));
        assert!(is_populated(b""));
    }
}
