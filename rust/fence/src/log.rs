//! Logs one line for each event to standard error, without ever blocking.

use std::fmt::Display;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Info,
    Warning,
    Error,
}

impl LogLevel {
    pub fn parse(word: &str) -> Option<Self> {
        match word {
            "debug" => Some(Self::Debug),
            "info" => Some(Self::Info),
            "warning" => Some(Self::Warning),
            "error" => Some(Self::Error),
            _ => None,
        }
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Debug => "debug",
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Error => "error",
        }
    }
}

static LEAST: AtomicU8 = AtomicU8::new(LogLevel::Info as u8);
/// The number of lines dropped since the last one that was written.
static LOST: AtomicU64 = AtomicU64::new(0);

pub fn set_min_level(level: LogLevel) {
    LEAST.store(level as u8, Ordering::Relaxed);
}

/// Writes a line, or drops it if the reader is slow. Logging must never delay the fence.
pub fn write_line(level: LogLevel, words: impl Display) {
    if (level as u8) < LEAST.load(Ordering::Relaxed) {
        return;
    }
    let stderr = std::io::stderr();
    let mut ready = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    let takes = poll(&mut ready, PollTimeout::ZERO).is_ok_and(|count| count > 0)
        && ready[0].revents().is_some_and(|seen| seen.contains(PollFlags::POLLOUT));
    if !takes {
        LOST.fetch_add(1, Ordering::Relaxed);
        return;
    }
    let lost = match LOST.swap(0, Ordering::Relaxed) {
        0 => String::new(),
        count => format!(" ({count} lines before this were lost)"),
    };
    let text = format!("flightmode-fence {}: {words}{lost}\n", level.as_str());
    // Write at most `PIPE_BUF` bytes, which a writable pipe takes without blocking.
    let end = text.len().min(libc::PIPE_BUF);
    // SAFETY: `text` has at least `end` bytes.
    unsafe { libc::write(libc::STDERR_FILENO, text.as_ptr().cast(), end) };
}

pub fn info(words: impl Display) {
    write_line(LogLevel::Info, words);
}

pub fn warning(words: impl Display) {
    write_line(LogLevel::Warning, words);
}

pub fn error(words: impl Display) {
    write_line(LogLevel::Error, words);
}

pub fn debug(words: impl Display) {
    write_line(LogLevel::Debug, words);
}
