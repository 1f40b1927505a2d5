//! The third fencing level: a watchdog device, which resets the machine unless it is petted.
//!
//! The fence stops petting it while a fenced Postgres is still alive. So it fires if Postgres can't
//! be killed, or if the fence itself dies. It is disarmed only when no Postgres process is left
//! (kernel documentation, "watchdog-api", magic close).

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

// linux/watchdog.h: _IOR('W', 0, struct watchdog_info of 40 bytes), _IOWR('W', 6, int)
const GET_SUPPORT: libc::c_ulong = 0x8028_5700;
const SET_TIMEOUT: libc::c_ulong = 0xc004_5706;

pub struct Watchdog {
    device: File,
    /// The seconds until it fires. `None` if the device is no watchdog, or did not accept a
    /// timeout.
    pub timeout_s: Option<i32>,
}

impl Watchdog {
    /// Opens the device, which arms it.
    pub fn open(path: &Path, timeout_s: u16) -> io::Result<Self> {
        let device = OpenOptions::new()
            .write(true)
            .custom_flags(libc::O_CLOEXEC | libc::O_NONBLOCK)
            .open(path)?;
        let timeout_s = set_timeout(&device, timeout_s);
        Ok(Self { device, timeout_s })
    }

    pub fn pet(&mut self) -> io::Result<()> {
        self.device.write_all(b"\0")
    }

    /// Disarms the device. Call it only when no Postgres process is left.
    pub fn disarm(mut self) -> io::Result<()> {
        self.device.write_all(b"V")
    }
}

fn set_timeout(device: &File, timeout_s: u16) -> Option<i32> {
    let fd = device.as_raw_fd();
    let mut info = [0_u8; 40];
    let mut granted = i32::from(timeout_s);
    // SAFETY: the kernel writes at most the size that each request encodes, which fits its buffer.
    unsafe {
        if libc::ioctl(fd, GET_SUPPORT, info.as_mut_ptr()) < 0 {
            return None;
        }
        if libc::ioctl(fd, SET_TIMEOUT, &mut granted) < 0 {
            return None;
        }
    }
    Some(granted)
}
