//! Counts the clients of all shards, for the limits that apply to the whole proxy.
//!
//! The counts change only at login and disconnect, so one lock is enough.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use crate::config::Config;

/// The keys under which a client is counted.
#[derive(Clone, Copy)]
pub struct CountKey<'a> {
    pub user: &'a str,
    pub database: &'a str,
    /// Empty for a client on a Unix socket.
    pub address: &'a str,
}

#[derive(Default)]
struct CountTable {
    all: usize,
    users: HashMap<String, usize>,
    databases: HashMap<String, usize>,
    addresses: HashMap<String, usize>,
}

/// The client counts, shared by all shards.
#[derive(Default)]
pub struct ClientCounts(Mutex<CountTable>);

impl ClientCounts {
    /// Counts a new client. Fails with the message of the first limit that it would exceed.
    pub fn try_add_client(&self, who: CountKey, config: &Config) -> Result<(), String> {
        let mut counts = self.lock_counts();
        if let Some(words) = counts.find_exceeded_limit(who, config) {
            return Err(words);
        }
        counts.add(who);
        Ok(())
    }

    /// Counts a client without checking the limits, because another process has already admitted
    /// it.
    pub fn add_client(&self, who: CountKey) {
        self.lock_counts().add(who);
    }

    /// The number of a user's clients.
    pub fn count_for_user(&self, user: &str) -> usize {
        self.lock_counts().users.get(user).map_or(0, |count| *count)
    }

    /// The users that have clients.
    pub fn users(&self) -> Vec<String> {
        self.lock_counts().users.keys().cloned().collect()
    }

    /// The number of all clients.
    pub fn total(&self) -> usize {
        self.lock_counts().all
    }

    pub fn remove_client(&self, who: CountKey) {
        let mut counts = self.lock_counts();
        counts.all = counts.all.saturating_sub(1);
        decrement(&mut counts.users, who.user);
        decrement(&mut counts.databases, who.database);
        decrement(&mut counts.addresses, who.address);
    }

    fn lock_counts(&self) -> std::sync::MutexGuard<'_, CountTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl CountTable {
    fn add(&mut self, who: CountKey) {
        self.all += 1;
        increment(&mut self.users, who.user);
        increment(&mut self.databases, who.database);
        increment(&mut self.addresses, who.address);
    }

    fn find_exceeded_limit(&self, who: CountKey, config: &Config) -> Option<String> {
        let limits = &config.limits;
        let of_user = config.users.get(who.user);
        let of_user = of_user.map_or(0, |user| user.max_connections);
        let user = if of_user > 0 { of_user } else { limits.per_user };
        let of = |counts: &HashMap<String, usize>, name: &str| counts.get(name).map_or(0, |n| *n);
        if limits.max_clients > 0 && self.all >= limits.max_clients {
            let most = limits.max_clients;
            return Some(format!("no more connections allowed (max_clients is {most})"));
        }
        let own = config.database(who.database);
        let most = match own.map_or(0, |database| database.max_clients) {
            0 => limits.per_database,
            own => own,
        };
        if most > 0 && of(&self.databases, who.database) >= most {
            let name = who.database;
            return Some(format!("database \"{name}\" is at its limit of {most} connections"));
        }
        if user > 0 && of(&self.users, who.user) >= user {
            return Some(format!("user \"{}\" is at its limit of {user} connections", who.user));
        }
        let most = limits.per_ip;
        if most > 0 && !who.address.is_empty() && of(&self.addresses, who.address) >= most {
            return Some(format!("{} is at its limit of {most} connections", who.address));
        }
        None
    }
}

fn increment(counts: &mut HashMap<String, usize>, name: &str) {
    match counts.get_mut(name) {
        Some(count) => *count += 1,
        None => drop(counts.insert(name.to_owned(), 1)),
    }
}

fn decrement(counts: &mut HashMap<String, usize>, name: &str) {
    if let Some(count) = counts.get_mut(name) {
        *count -= 1;
        if *count == 0 {
            counts.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(limits: &str) -> Config {
        let text = format!(r#"{{"listen":[],"nodes":{{}},"limits":{limits}}}"#);
        serde_json::from_str(&text).unwrap()
    }

    fn who<'a>(user: &'a str, address: &'a str) -> CountKey<'a> {
        CountKey {
            user,
            database: "app",
            address,
        }
    }

    #[test]
    fn a_limit_counts_who_is_in_and_forgets_who_has_left() {
        let (census, config) = (ClientCounts::default(), config(r#"{"max_clients":2,"per_user":1}"#));
        assert!(census.try_add_client(who("ada", "::1"), &config).is_ok());
        let refused = census.try_add_client(who("ada", "::1"), &config).unwrap_err();
        assert_eq!(refused, "user \"ada\" is at its limit of 1 connections");
        assert!(census.try_add_client(who("bob", "::1"), &config).is_ok());
        assert!(census.try_add_client(who("eve", "::1"), &config).is_err());
        census.remove_client(who("ada", "::1"));
        assert!(census.try_add_client(who("ada", "::1"), &config).is_ok());
    }

    #[test]
    fn a_database_may_have_a_limit_of_its_own() {
        let text = r#"{"listen":[],"nodes":{},"limits":{"per_database":1},
            "databases":{"app":{"max_clients":2},"other":{}}}"#;
        let (census, config) = (ClientCounts::default(), serde_json::from_str(text).unwrap());
        let of = |database| CountKey {
            database,
            ..who("ada", "::1")
        };
        for (database, most) in [("app", 2), ("other", 1)] {
            for _ in 0..most {
                assert!(census.try_add_client(of(database), &config).is_ok());
            }
            assert!(census.try_add_client(of(database), &config).is_err());
        }
        assert_eq!(census.count_for_user("ada"), 3);
    }

    #[test]
    fn clients_by_a_file_have_no_address_to_be_counted_under() {
        let (census, config) = (ClientCounts::default(), config(r#"{"per_ip":1}"#));
        for _ in 0..3 {
            assert!(census.try_add_client(who("ada", ""), &config).is_ok());
        }
        assert!(census.try_add_client(who("ada", "10.0.0.1"), &config).is_ok());
        assert!(census.try_add_client(who("ada", "10.0.0.1"), &config).is_err());
        assert!(census.try_add_client(who("ada", "10.0.0.2"), &config).is_ok());
    }
}
