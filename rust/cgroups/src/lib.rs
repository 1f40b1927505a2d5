//! Recognizes a background worker by its cgroup, so that no driver or application has to say so.
//!
//! For a TCP client on this machine, the kernel names the cgroup in which its socket was created.
//! That needs no privilege. The cgroup's id is the inode number of its directory.
//!
//! Source: `sock_diag(7)`, and `INET_DIAG_CGROUP_ID` in `linux/inet_diag.h` (Linux 5.8).

#![forbid(unsafe_code)]

use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::DirEntryExt;
use std::path::Path;

use socket2::{Domain, Socket, Type};
use tokio::net::{TcpStream, UnixStream};

/// Where systemd mounts version 2 of the cgroups: alone, or beside version 1.
const MOUNT_POINTS: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_CGROUP_ID: u16 = 21;
/// The sizes of `nlmsghdr` with `inet_diag_req_v2`, and of `nlmsghdr` with `inet_diag_msg`.
const REQUEST_BYTES: u32 = 16 + 56;
const REPLY_HEADER_BYTES: usize = 16 + 72;

/// Whether the client's cgroup has a path that begins with one of `prefixes`. False if that can't
/// be found out, as for a client on another machine.
pub fn is_tcp_worker(client: &TcpStream, prefixes: &[String]) -> bool {
    let describe = || describe_socket(client.peer_addr()?, client.local_addr()?);
    let reply = if prefixes.is_empty() { None } else { describe().ok() };
    let cgroup_id = reply.and_then(|reply| parse_cgroup_id(&reply));
    cgroup_id.is_some_and(|cgroup_id| prefixes.iter().any(|prefix| has_cgroup(prefix, cgroup_id)))
}

/// The same for a Unix socket, whose peer has a known process.
pub fn is_unix_worker(client: &UnixStream, prefixes: &[String]) -> bool {
    let pid = client.peer_cred().ok().and_then(|peer| peer.pid());
    let cgroups = pid.and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok());
    cgroups.is_some_and(|cgroups| prefixes.iter().any(|prefix| cgroups.contains(&format!("/{prefix}"))))
}

/// Whether the cgroup's path is `prefix`, followed by the rest of a name.
fn has_cgroup(prefix: &str, cgroup_id: u64) -> bool {
    let (parent, name_prefix) = prefix.rsplit_once('/').unwrap_or(("", prefix));
    let directories = MOUNT_POINTS.iter().map(|root| Path::new(root).join(parent));
    let mut entries = directories.flat_map(std::fs::read_dir).flatten().flatten();
    entries.any(|entry| entry.ino() == cgroup_id && entry.file_name().to_string_lossy().starts_with(name_prefix))
}

/// Asks the kernel about the TCP socket at `source`. It answers during the `send`, so this never
/// waits.
fn describe_socket(source: SocketAddr, destination: SocketAddr) -> io::Result<Vec<u8>> {
    let is_ipv4 = source.ip().to_canonical().is_ipv4();
    let family = if is_ipv4 { libc::AF_INET } else { libc::AF_INET6 };
    let mut request = Vec::new();
    request.extend(REQUEST_BYTES.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend((libc::NLM_F_REQUEST as u16).to_ne_bytes());
    // The sequence number and the port id.
    request.extend([0; 8]);
    request.extend([family as u8, libc::IPPROTO_TCP as u8, 0, 0]);
    // Any state.
    request.extend([0xff; 4]);
    request.extend(source.port().to_be_bytes());
    request.extend(destination.port().to_be_bytes());
    for address in [source, destination] {
        match address.ip().to_canonical() {
            IpAddr::V4(ip) => request.extend(ip.octets().into_iter().chain([0; 12])),
            IpAddr::V6(ip) => request.extend(ip.octets()),
        }
    }
    // Any interface, and no cookie.
    request.extend([0; 4].into_iter().chain([0xff; 8]));
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut kernel = Socket::new(Domain::from(libc::AF_NETLINK), Type::DGRAM.nonblocking(), protocol)?;
    kernel.send(&request)?;
    let mut reply = vec![0; 1024];
    let length = kernel.read(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}

/// `None` for an error, and for a socket without a peer: if no connection matches, the kernel
/// describes one that listens on that port.
fn parse_cgroup_id(reply: &[u8]) -> Option<u64> {
    let read_u16 = |bytes: &[u8], at: usize| Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?));
    let (message_type, peer_port) = (read_u16(reply, 4)?, read_u16(reply, 22)?);
    if message_type != SOCK_DIAG_BY_FAMILY || peer_port == 0 {
        return None;
    }
    let mut attributes = reply.get(REPLY_HEADER_BYTES..)?;
    while read_u16(attributes, 2)? != INET_DIAG_CGROUP_ID {
        let length = usize::from(read_u16(attributes, 0)?).max(4);
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
    Some(u64::from_ne_bytes(*attributes.get(4..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_a_connection_of_this_machine_has_a_cgroup() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let client = TcpStream::connect(server).unwrap();
        let find = |source, destination| parse_cgroup_id(&describe_socket(source, destination).unwrap());
        let nobody = SocketAddr::from(([127, 0, 0, 9], 9));
        assert!(find(client.local_addr().unwrap(), server).is_some());
        assert_eq!(find(nobody, server), None);
        assert_eq!(find(server, nobody), None, "the listening socket is no client");
    }
}
