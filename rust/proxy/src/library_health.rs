//! Decides where the proxy uses the server library, and says why not. The rules get the time as
//! input. All shards share one state.
//!
//! A backend that crashes only closes its socket, as one does whose whole server is killed. So the
//! first such loss just starts the watches (`shard_state::crash_watch`), and only the crashes that
//! they see count. After two of those, the proxy leaves the library out on all nodes: the next
//! primary would crash too.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use serde::Serialize;

const MOST_CRASHES: u32 = 2;
/// How long a loss or a crash is remembered. A quiet site may commit only a few times an hour.
const WINDOW_S: f64 = 3600.0;
/// Each further crash doubles the pause, because each try costs a failover.
const FIRST_PAUSE_S: f64 = 3600.0;
/// How often a node that could not load the library is tried again.
const RETRY_S: f64 = 5.0;
/// A failure that no try confirms is forgotten. Its node may be gone.
const FAILURE_LASTS_S: f64 = 30.0;

/// Where and why the proxy works without the library.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct LibraryStats {
    pub is_off: bool,
    /// The nodes whose crashes have paused the library.
    pub crashed_on: Vec<String>,
    /// Why each node can't load it.
    pub failures: BTreeMap<String, String>,
}

struct LoadFailure {
    why: String,
    seen_s: f64,
    tried_s: f64,
}

#[derive(Default)]
pub struct LibraryHealth {
    now_s: f64,
    failures: BTreeMap<String, LoadFailure>,
    crashes: u32,
    last_crash_s: BTreeMap<String, f64>,
    counts_until_s: f64,
    watches_until_s: f64,
    paused_until_s: f64,
}

impl LibraryHealth {
    fn advance_to(&mut self, now_s: f64) -> &mut Self {
        self.now_s = now_s;
        self.failures.retain(|_, one| now_s < one.seen_s + FAILURE_LASTS_S);
        if now_s >= self.counts_until_s {
            self.crashes = 0;
            self.last_crash_s.clear();
        }
        self
    }

    pub fn now_s(&self) -> f64 {
        self.now_s
    }

    pub fn is_paused(&self) -> bool {
        self.now_s < self.paused_until_s
    }

    pub fn wants_watches(&self) -> bool {
        !self.is_paused() && self.now_s < self.watches_until_s.max(self.counts_until_s)
    }

    /// Notes that a session with the library has ended in a way that a crash could explain.
    pub fn suspect_crash(&mut self) {
        self.watches_until_s = self.now_s + WINDOW_S;
    }

    /// Counts a crash that has ended a watch. Returns the length of the pause, if one begins.
    ///
    /// A watch that is older than the node's last crash reports that same crash.
    pub fn on_crash(&mut self, node: &str, watched_since_s: f64) -> Option<f64> {
        if self.is_paused() || self.last_crash_s.get(node).is_some_and(|at_s| watched_since_s <= *at_s) {
            return None;
        }
        self.last_crash_s.insert(node.to_owned(), self.now_s);
        self.crashes += 1;
        let relapses = self.crashes.checked_sub(MOST_CRASHES);
        let pause_s = relapses.map(|count| FIRST_PAUSE_S * f64::from(count).exp2());
        self.paused_until_s = self.now_s + pause_s.unwrap_or(0.0);
        self.counts_until_s = self.paused_until_s + WINDOW_S;
        pause_s
    }

    /// Notes why a node could not load the library, or that it could. Returns whether that is news.
    pub fn on_login(&mut self, node: &str, failure: Option<&str>) -> bool {
        let Some(why) = failure else {
            return self.failures.remove(node).is_some();
        };
        let failure = LoadFailure {
            why: why.to_owned(),
            seen_s: self.now_s,
            tried_s: self.now_s,
        };
        self.failures.insert(node.to_owned(), failure).is_none()
    }

    pub fn fails_on(&self, node: &str) -> bool {
        self.failures.contains_key(node)
    }

    /// Whether the caller should now try the library on this node again.
    pub fn claim_retry(&mut self, node: &str) -> bool {
        let now_s = self.now_s;
        let due = self.failures.get_mut(node).filter(|one| one.tried_s + RETRY_S <= now_s);
        due.map(|one| one.tried_s = now_s).is_some()
    }

    pub fn stats(&self, is_on: bool) -> LibraryStats {
        let mut stats = LibraryStats::default();
        if !is_on {
            stats.is_off = true;
        } else if self.is_paused() {
            stats.crashed_on = self.last_crash_s.keys().cloned().collect();
        } else {
            let failures = self.failures.iter();
            stats.failures = failures.map(|(node, one)| (node.clone(), one.why.clone())).collect();
        }
        stats
    }
}

/// The state with its own clock, because the shards' clocks begin at different times.
pub struct SharedLibraryHealth {
    began: Instant,
    health: Mutex<LibraryHealth>,
}

impl Default for SharedLibraryHealth {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            health: Mutex::default(),
        }
    }
}

impl SharedLibraryHealth {
    pub fn with<T>(&self, work: impl FnOnce(&mut LibraryHealth) -> T) -> T {
        let mut health = self.health.lock().unwrap_or_else(PoisonError::into_inner);
        work(health.advance_to(self.began.elapsed().as_secs_f64()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn crash(health: &mut LibraryHealth, node: &str, at_s: f64) -> Option<f64> {
        health.advance_to(at_s).on_crash(node, at_s - 1.0)
    }

    #[test]
    fn losses_only_start_the_watches() {
        let mut health = LibraryHealth::default();
        assert!(!health.wants_watches());
        for at_s in 0..10 {
            health.advance_to(f64::from(at_s)).suspect_crash();
        }
        assert!(health.wants_watches() && !health.is_paused());
        assert!(!health.advance_to(3610.0).wants_watches());
    }

    #[test]
    fn a_crash_counts_once_and_the_nodes_add_up() {
        let mut health = LibraryHealth::default();
        assert_eq!(health.advance_to(10.0).on_crash("ams", 1.0), None);
        assert_eq!(health.advance_to(11.0).on_crash("ams", 2.0), None);
        assert_eq!(health.advance_to(12.0).on_crash("fra", 1.0), Some(3600.0));
        assert_eq!(health.stats(true).crashed_on, ["ams", "fra"]);
    }

    #[test]
    fn rare_crashes_pause_nothing() {
        let mut health = LibraryHealth::default();
        for hour in 1..10 {
            assert_eq!(crash(&mut health, "ams", f64::from(hour) * 3601.0), None);
        }
    }

    #[test]
    fn one_crash_after_a_pause_doubles_it_and_a_calm_hour_forgives() {
        let mut health = LibraryHealth::default();
        crash(&mut health, "ams", 10.0);
        crash(&mut health, "ams", 20.0);
        assert_eq!(crash(&mut health, "ams", 3000.0), None);
        assert!(health.is_paused() && !health.wants_watches());
        assert_eq!(health.advance_to(3620.0).stats(true), LibraryStats::default());
        assert!(health.wants_watches());
        assert_eq!(crash(&mut health, "ams", 4000.0), Some(7200.0));
        assert_eq!(crash(&mut health, "ams", 4000.0 + 7200.0 + 3600.0), None);
    }

    #[test]
    fn a_failure_is_news_once_is_tried_again_and_expires() {
        let mut health = LibraryHealth::default();
        assert!(health.on_login("ams", Some("no file")));
        assert!(!health.on_login("ams", Some("no file")) && !health.claim_retry("ams"));
        assert!(health.advance_to(5.0).claim_retry("ams"));
        assert!(!health.claim_retry("ams") && !health.claim_retry("fra") && health.fails_on("ams"));
        assert!(!health.advance_to(30.0).fails_on("ams"));
    }
}
