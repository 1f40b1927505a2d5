//! The second fencing level: blocks Postgres' port if SIGKILL does not end it (a stalled disk).
//!
//! At the fence's start, while disks still answer, `nft` creates a dormant table that drops the
//! port's packets (nft(8)). One netlink message activates it. So blocking runs no program and reads
//! no file.

use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::{Command, Stdio};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

// linux/netfilter/nfnetlink.h and linux/netfilter/nf_tables.h
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const NFTABLES: u16 = 10;
const NEW_TABLE: u16 = NFTABLES << 8;
const DELETE_TABLE: u16 = NFTABLES << 8 | 2;
const GET_CHAIN: u16 = NFTABLES << 8 | 4;
const INET: u8 = 1;
const TABLE_NAME: u16 = 1;
const TABLE_FLAGS: u16 = 2;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const AWAKE: u32 = 0;
const DORMANT: u32 = 1;

pub struct PortBlocker {
    netlink: OwnedFd,
    table: String,
    port: u16,
    cut: bool,
}

impl PortBlocker {
    /// Creates the dormant table. It runs `nft`, so call it only at the start.
    pub fn create_table(table: &str, port: u16) -> io::Result<Self> {
        run_nft(&format_ruleset(table, port))?;
        let netlink = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK,
            SockProtocol::NetlinkNetFilter,
        )?;
        let table = table.to_owned();
        let mut cut = Self { netlink, table, port, cut: false };
        // Send one message now, to prove that the kernel accepts them from this process.
        cut.unblock_port()?;
        Ok(cut)
    }

    pub fn is_blocking(&self) -> bool {
        self.cut
    }

    /// Checks that the rules still exist. A restart of the firewall may flush all tables.
    pub fn check_rules(&self) -> io::Result<()> {
        let answer = self.send_request(&encode_get_chain(&self.table, "in"))?;
        match answer.get(4..6) {
            Some(kind) if kind == (libc::NLMSG_ERROR as u16).to_ne_bytes() => parse_ack(&answer),
            _ => Ok(()),
        }
    }

    /// Creates the rules again if they are gone. It may run `nft`, so call it only while Postgres
    /// is stopped.
    pub fn recreate_rules(&mut self) -> io::Result<()> {
        self.check_rules().or_else(|_| run_nft(&format_ruleset(&self.table, self.port)))
    }

    pub fn block_port(&mut self) -> io::Result<()> {
        // If the rules were gone, the kernel would create an empty table and report success.
        self.check_rules()?;
        self.change_table(NEW_TABLE, Some(AWAKE))?;
        self.cut = true;
        Ok(())
    }

    pub fn unblock_port(&mut self) -> io::Result<()> {
        self.change_table(NEW_TABLE, Some(DORMANT))?;
        self.cut = false;
        Ok(())
    }

    /// Deletes the table.
    pub fn delete_table(&mut self) -> io::Result<()> {
        self.change_table(DELETE_TABLE, None)
    }

    fn change_table(&self, kind: u16, flags: Option<u32>) -> io::Result<()> {
        parse_ack(&self.send_request(&encode_batch(kind, &self.table, flags))?)
    }

    /// Sends a request, and returns the first message of the kernel's answer.
    fn send_request(&self, question: &[u8]) -> io::Result<Vec<u8>> {
        let fd = self.netlink.as_raw_fd();
        // SAFETY: the pointer and length are those of one buffer.
        let sent = unsafe { libc::send(fd, question.as_ptr().cast(), question.len(), 0) };
        if sent < 0 {
            return Err(io::Error::last_os_error());
        }
        // The kernel handles the request during `send`, so the answer is ready.
        let mut answer = vec![0_u8; 4096];
        // SAFETY: as above.
        let length = unsafe { libc::recv(fd, answer.as_mut_ptr().cast(), answer.len(), 0) };
        if length < 0 {
            return Err(io::Error::last_os_error());
        }
        answer.truncate(length as usize);
        Ok(answer)
    }
}

fn format_ruleset(table: &str, port: u16) -> String {
    format!(
        "table inet {table}\n\
         delete table inet {table}\n\
         table inet {table} {{\n\
           flags dormant;\n\
           chain in {{ type filter hook input priority -300; tcp dport {port} drop; }}\n\
           chain out {{ type filter hook output priority -300; tcp sport {port} drop; }}\n\
         }}\n"
    )
}

fn run_nft(rules: &str) -> io::Result<()> {
    let mut nft = Command::new("nft")
        .args(["-f", "-"])
        .env("PATH", "/usr/sbin:/sbin:/usr/bin:/bin")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(mut stdin) = nft.stdin.take() {
        stdin.write_all(rules.as_bytes())?;
    }
    let output = nft.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let words = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(words.lines().next().unwrap_or("nft failed").to_owned()))
}

/// Encodes one change as a transaction, between a begin and an end message.
fn encode_batch(kind: u16, table: &str, flags: Option<u32>) -> Vec<u8> {
    let mut attributes = encode_string(TABLE_NAME, table);
    if let Some(flags) = flags {
        attributes.extend(encode_attribute(TABLE_FLAGS, &flags.to_be_bytes()));
    }
    let request = libc::NLM_F_REQUEST as u16;
    let acknowledged = request | libc::NLM_F_ACK as u16;
    let mut bytes = encode_message(BATCH_BEGIN, request, 0, NFTABLES, &[]);
    bytes.extend(encode_message(kind, acknowledged, INET, 0, &attributes));
    bytes.extend(encode_message(BATCH_END, request, 0, NFTABLES, &[]));
    bytes
}

fn encode_get_chain(table: &str, chain: &str) -> Vec<u8> {
    let attributes = [encode_string(CHAIN_TABLE, table), encode_string(CHAIN_NAME, chain)].concat();
    encode_message(GET_CHAIN, libc::NLM_F_REQUEST as u16, INET, 0, &attributes)
}

/// Encodes `struct nlmsghdr`, `struct nfgenmsg` and the attributes.
fn encode_message(kind: u16, flags: u16, family: u8, resource: u16, attributes: &[u8]) -> Vec<u8> {
    let length = 16 + 4 + attributes.len() as u32;
    let mut bytes = Vec::with_capacity(length as usize);
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(flags.to_ne_bytes());
    bytes.extend(1_u32.to_ne_bytes());
    bytes.extend(0_u32.to_ne_bytes());
    bytes.extend([family, 0]);
    bytes.extend(resource.to_be_bytes());
    bytes.extend(attributes);
    bytes
}

fn encode_string(kind: u16, value: &str) -> Vec<u8> {
    encode_attribute(kind, &[value.as_bytes(), b"\0"].concat())
}

/// Encodes `struct nlattr` and its value, padded to four bytes.
fn encode_attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(value.len() + 8);
    bytes.extend((4 + value.len() as u16).to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// Reads the kernel's answer: `struct nlmsghdr`, then `struct nlmsgerr`, whose first field is 0 or
/// -errno.
fn parse_ack(verdict: &[u8]) -> io::Result<()> {
    let errno = verdict.get(16..20).and_then(|bytes| bytes.try_into().ok());
    match errno.map(i32::from_ne_bytes) {
        Some(0) => Ok(()),
        Some(errno) => Err(io::Error::from_raw_os_error(-errno)),
        None => Err(io::Error::other("the kernel's answer was too short")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_have_the_lengths_that_they_state() {
        let bytes = encode_batch(NEW_TABLE, "flightmode", Some(AWAKE));
        let mut at = 0;
        let mut kinds = Vec::new();
        while at < bytes.len() {
            let length = u32::from_ne_bytes(bytes[at..at + 4].try_into().unwrap()) as usize;
            kinds.push(u16::from_ne_bytes(bytes[at + 4..at + 6].try_into().unwrap()));
            assert_eq!(length % 4, 0);
            at += length;
        }
        assert_eq!(kinds, [BATCH_BEGIN, NEW_TABLE, BATCH_END]);
    }

    #[test]
    fn a_refusal_of_the_kernel_is_an_error() {
        let mut verdict = [0_u8; 36];
        assert!(parse_ack(&verdict).is_ok());
        verdict[16..20].copy_from_slice(&(-libc::EPERM).to_ne_bytes());
        assert_eq!(parse_ack(&verdict).unwrap_err().raw_os_error(), Some(libc::EPERM));
        assert!(parse_ack(&[]).is_err());
    }
}
