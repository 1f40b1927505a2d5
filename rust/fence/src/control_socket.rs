//! The fence's Unix socket: listens, accepts, and exchanges packets with clients.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, AtFlags, Flock, FlockArg};
use nix::sys::socket::{
    AddressFamily, Backlog, MsgFlags, SockFlag, SockType, UnixAddr, accept4, bind, getsockopt,
    listen, recvmsg, send, socket, sockopt,
};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, fchownat};
use serde_json::Value;

use crate::protocol::PACKET_MAX;

/// A listening Unix socket that only its owner can open.
pub struct ControlSocket {
    pub fd: OwnedFd,
    path: PathBuf,
    _lock: Flock<File>,
}

impl ControlSocket {
    /// Listens at `path`, owned by `owner`. Fails if another fence uses that path.
    pub fn open(path: &Path, owner: u32) -> io::Result<Self> {
        let lock = take_lock_file(path)?;
        // This process has the lock, so an existing socket file is stale.
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = socket(AddressFamily::Unix, SockType::SeqPacket, flags, None)?;
        let before = umask(Mode::from_bits_truncate(0o177));
        let bound = UnixAddr::new(path).and_then(|address| bind(fd.as_raw_fd(), &address));
        umask(before);
        bound?;
        let owner = Some(Uid::from_raw(owner));
        fchownat(AT_FDCWD, path, owner, None::<Gid>, AtFlags::AT_SYMLINK_NOFOLLOW)?;
        listen(&fd, Backlog::new(32)?)?;
        let path = path.to_owned();
        Ok(Self { fd, path, _lock: lock })
    }

    /// Accepts a waiting connection, if there is one. Returns the peer's uid and the socket.
    pub fn accept(&self) -> Option<(u32, OwnedFd)> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let fd = accept4(&self.fd, flags).ok()?;
        let peer = getsockopt(&fd, sockopt::PeerCredentials).ok()?;
        Some((peer.uid(), fd))
    }

    /// Removes the socket file.
    pub fn remove_file(&self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

fn take_lock_file(path: &Path) -> io::Result<Flock<File>> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let file = OpenOptions::new()
        .create(true)
        .truncate(false)
        .write(true)
        .mode(0o600)
        .custom_flags(libc::O_NOFOLLOW | libc::O_CLOEXEC)
        .open(name)?;
    Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
        nix::Error::EWOULDBLOCK => io::Error::other("another fence is using this socket"),
        errno => errno.into(),
    })
}

/// One connection.
pub struct ControlClient {
    pub fd: OwnedFd,
    pub subscribed: bool,
}

/// The result of one read.
pub enum ReadResult {
    Packet(Vec<u8>),
    TooLong,
    Nothing,
    Gone,
}

impl ControlClient {
    pub fn new(fd: OwnedFd) -> Self {
        let subscribed = false;
        Self { fd, subscribed }
    }

    pub fn read_packet(&self) -> ReadResult {
        let mut packet = vec![0_u8; PACKET_MAX];
        let mut room = [IoSliceMut::new(&mut packet)];
        let heard = recvmsg::<()>(self.fd.as_raw_fd(), &mut room, None, MsgFlags::MSG_DONTWAIT);
        let (length, flags) = match heard {
            Ok(message) => (message.bytes, message.flags),
            Err(nix::Error::EAGAIN | nix::Error::EINTR) => return ReadResult::Nothing,
            Err(_) => return ReadResult::Gone,
        };
        if flags.contains(MsgFlags::MSG_TRUNC) {
            return ReadResult::TooLong;
        }
        if length == 0 {
            return ReadResult::Gone;
        }
        packet.truncate(length);
        ReadResult::Packet(packet)
    }

    /// Sends without waiting. Returns false if the client is gone, or does not read.
    pub fn send_json(&self, words: &Value) -> bool {
        send_packet(&self.fd, words)
    }
}

/// Sends one packet without waiting.
pub fn send_packet(fd: &OwnedFd, words: &Value) -> bool {
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    send(fd.as_raw_fd(), words.to_string().as_bytes(), flags).is_ok()
}
