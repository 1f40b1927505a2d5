//! Limits the connections that have not logged in yet, over all shards.
//!
//! The limits in `client_counts` apply only after a login, so they miss connections that never log
//! in. These use up file descriptors, and a failover needs descriptors for new servers.
//!
//! Rules
//! - Some descriptors are reserved for servers, the console and files. Clients never get them.
//! - Pending logins may use half of the rest, and one address may use half of that.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use crate::client_counts::ClientCounts;
use crate::config::Config;

/// The usual default of `RLIMIT_NOFILE`.
const USUAL_FILES: usize = 1024;
/// A quarter of the descriptors is reserved, up to this number.
const MOST_RESERVED: usize = 1024;

/// The counts of pending logins.
pub struct PendingLogins {
    files: usize,
    counts: Mutex<PendingCounts>,
}

#[derive(Default)]
struct PendingCounts {
    all: usize,
    addresses: HashMap<IpAddr, usize>,
}

/// Counts a connection as pending until it is dropped.
pub struct PendingLogin {
    pending_logins: Arc<PendingLogins>,
    address: Option<IpAddr>,
}

impl Default for PendingLogins {
    fn default() -> Self {
        Self::new(max_open_files())
    }
}

impl PendingLogins {
    fn new(files: usize) -> Self {
        let counts = Mutex::default();
        Self { files, counts }
    }

    /// How many descriptors clients may use.
    fn descriptors_for_clients(&self) -> usize {
        self.files - (self.files / 4).min(MOST_RESERVED)
    }

    /// A warning, if `max_clients` needs more descriptors than there are.
    pub fn descriptor_warning(&self, config: &Config) -> Option<String> {
        let (files, room, most) = (self.files, self.descriptors_for_clients(), config.limits.max_clients);
        (most == 0 || most > room).then(|| {
            format!(
                "RLIMIT_NOFILE is {files}, so there is room for {room} clients, and max_clients is \
                 {most}: raise LimitNOFILE= of the unit (ulimit -n), or lower max_clients"
            )
        })
    }

    /// Counts a new connection. Fails with a log message if there is no room.
    ///
    /// `address` is `None` for a Unix socket, and before a balancer's PROXY header is read.
    pub fn try_admit(
        self: &Arc<Self>,
        address: Option<IpAddr>,
        census: &ClientCounts,
        config: &Config,
    ) -> Result<PendingLogin, String> {
        let (room, in_already) = (self.descriptors_for_clients(), census.total());
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        if counts.all + in_already >= room {
            let files = self.files;
            return Err(format!(
                "no file descriptor is left for another client (RLIMIT_NOFILE is {files})"
            ));
        }
        let most = room / 2;
        if counts.all >= most {
            return Err(format!("{most} connections have not logged in yet"));
        }
        if let Some(address) = address {
            let of_address = counts.addresses.entry(address).or_default();
            let most = match config.limits.per_ip {
                0 => most / 2,
                per_ip => per_ip.min(most / 2),
            };
            if *of_address >= most {
                return Err(format!("{most} connections from {address} have not logged in yet"));
            }
            *of_address += 1;
        }
        counts.all += 1;
        let pending_logins = Arc::clone(self);
        Ok(PendingLogin {
            pending_logins,
            address,
        })
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        let counts = &self.pending_logins.counts;
        let mut counts = counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.all -= 1;
        let Some(address) = self.address else { return };
        if let Some(count) = counts.addresses.get_mut(&address) {
            *count -= 1;
            if *count == 0 {
                counts.addresses.remove(&address);
            }
        }
    }
}

/// How many descriptors this process may have.
fn max_open_files() -> usize {
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    parse_open_files_limit(&limits).unwrap_or(USUAL_FILES)
}

fn parse_open_files_limit(limits: &str) -> Option<usize> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    let soft = line.split_whitespace().next()?;
    // Treat it as the kernel's usual maximum.
    if soft == "unlimited" {
        return Some(1 << 20);
    }
    soft.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(limits: &str) -> Config {
        let text = format!(r#"{{"listen":[],"nodes":{{}},"limits":{limits}}}"#);
        serde_json::from_str(&text).unwrap()
    }

    fn ip(last: u8) -> IpAddr {
        IpAddr::from([10, 0, 0, last])
    }

    #[test]
    fn a_crowd_that_never_logs_in_leaves_descriptors_for_servers_and_for_others() {
        let (pending_logins, census) = (Arc::new(PendingLogins::new(160)), ClientCounts::default());
        let config = config("{}");
        let mut crowd = Vec::new();
        for last in [1, 2] {
            while let Ok(pending) = pending_logins.try_admit(Some(ip(last)), &census, &config) {
                crowd.push(pending);
            }
            assert_eq!(crowd.len(), 30 * usize::from(last));
        }
        assert!(pending_logins.try_admit(Some(ip(3)), &census, &config).is_err());
        crowd.clear();
        assert!(pending_logins.try_admit(Some(ip(3)), &census, &config).is_ok());
        assert!(pending_logins.counts.lock().unwrap().addresses.is_empty());
    }

    #[test]
    fn who_is_in_counts_against_what_is_left() {
        let (pending_logins, census) = (Arc::new(PendingLogins::new(16)), ClientCounts::default());
        let (config, who) = (
            config("{}"),
            crate::client_counts::CountKey {
                user: "ada",
                database: "app",
                address: "",
            },
        );
        for _ in 0..12 {
            assert!(pending_logins.try_admit(None, &census, &config).is_ok());
            census.try_add_client(who, &config).unwrap();
        }
        assert!(pending_logins.try_admit(None, &census, &config).is_err());
    }

    #[test]
    fn an_address_may_not_have_more_on_their_way_in_than_per_ip() {
        let (pending_logins, census) = (Arc::new(PendingLogins::new(4096)), ClientCounts::default());
        let config = config(r#"{"per_ip":1}"#);
        let first = pending_logins.try_admit(Some(ip(1)), &census, &config);
        assert!(pending_logins.try_admit(Some(ip(1)), &census, &config).is_err());
        drop(first);
        assert!(pending_logins.try_admit(Some(ip(1)), &census, &config).is_ok());
    }

    #[test]
    fn too_few_descriptors_are_told_of_with_what_to_do() {
        let pending_logins = PendingLogins::new(1024);
        let words = pending_logins
            .descriptor_warning(&config(r#"{"max_clients":10000}"#))
            .unwrap();
        assert!(words.contains("room for 768 clients"), "{words}");
        assert!(words.contains("LimitNOFILE"), "{words}");
        assert_eq!(
            pending_logins.descriptor_warning(&config(r#"{"max_clients":768}"#)),
            None
        );
    }

    #[test]
    fn the_limit_is_the_one_that_the_kernel_tells() {
        let text = "Limit  Soft  Hard  Units\nMax open files            1024   524288   files\n";
        assert_eq!(parse_open_files_limit(text), Some(1024));
        assert_eq!(
            parse_open_files_limit("Max open files  unlimited unlimited files"),
            Some(1 << 20)
        );
        assert_eq!(parse_open_files_limit(""), None);
        assert!(max_open_files() > 0);
    }
}
