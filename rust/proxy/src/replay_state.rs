//! A pool's replay mode, and its counts for `SHOW REPLAY`.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::receipt::SharedPosition;
use serde::{Serialize, Serializer};

use crate::config::{Config, DatabaseConfig, ReplayMode};
use crate::server::ServerConn;

/// Each of a pool's first units is judged. After them, one in `EVERY` is. A prime number does not
/// fall into step with an application's cycle.
const FIRST: u64 = 1000;
const EVERY: u64 = 61;

/// What became of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReplayOutcome {
    /// It has ended normally. It would have run again after the loss of its server, or not.
    Covered,
    NotCovered,
    /// Its server was lost, and its client has noticed nothing.
    Replayed,
    Committed,
    RolledBack,
    /// Its server was lost, and its client got 40001, or 08007.
    Retry,
    Unknown,
}

impl ReplayOutcome {
    /// Its name, and what it means for a user.
    pub fn name_and_meaning(self) -> (&'static str, &'static str) {
        match self {
            Self::Covered => ("covered", "it would run again after a failover"),
            Self::NotCovered => ("not_covered", "it would not run again"),
            Self::Replayed => ("replayed", "it lost its server, and ran again"),
            Self::Committed => ("committed", "it lost its server, and its commit was found"),
            Self::RolledBack => ("rolled_back", "it lost its server while it rolled back"),
            Self::Retry => ("retry", "it lost its server, and got 40001"),
            Self::Unknown => ("unknown", "it lost its server, and got 08007"),
        }
    }

    /// Whether it is counted from samples of all transactions.
    pub fn is_sampled(self) -> bool {
        matches!(self, Self::Covered | Self::NotCovered)
    }
}

/// How many transactions had each fate, and why it was no better.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OutcomeCounts(pub BTreeMap<(ReplayOutcome, Option<NoReplayReason>), u64>);

impl OutcomeCounts {
    pub fn add(&mut self, other: &Self) {
        for (key, more) in &other.0 {
            *self.0.entry(*key).or_default() += more;
        }
    }
}

impl Serialize for OutcomeCounts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|((fate, reason), count)| {
            let reason = reason.map_or("", |reason| reason.name_and_meaning().0);
            serde_json::json!({"result": fate.name_and_meaning().0, "reason": reason, "count": count})
        }))
    }
}

#[derive(Default)]
pub struct ReplayState {
    pub mode: Cell<ReplayMode>,
    pub fates: RefCell<OutcomeCounts>,
    position: RefCell<SharedPosition>,
    loads_library: Cell<bool>,
    units: Cell<u64>,
}

impl ReplayState {
    /// Takes the pool's settings. Returns whether its servers must be replaced.
    pub fn configure(&self, config: &Config, database: &DatabaseConfig, user: &str) -> bool {
        let mode = config.replay_mode_for(database, user);
        (
            self.mode.replace(mode),
            self.loads_library.replace(config.server_library),
        ) != (mode, config.server_library)
    }

    /// Call it only while nothing is in flight. A COMMIT may write its receipt before its Sync is sent.
    pub fn share_position(&self, server: &mut ServerConn) {
        if let Some(library) = &mut server.library {
            self.position.borrow_mut().exchange(library);
        }
    }

    pub fn record(&self, fate: ReplayOutcome, reason: Option<NoReplayReason>, more: u64) {
        *self.fates.borrow_mut().0.entry((fate, reason)).or_default() += more;
    }

    /// Notes the end of a unit. If it is to be judged, returns how many units it stands for.
    pub fn sample_unit(&self) -> Option<u64> {
        let before = self.units.replace(self.units.get() + 1);
        match before.checked_sub(FIRST) {
            None => Some(1),
            Some(later) => (later % EVERY == EVERY - 1).then_some(EVERY),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_stand_for_all_units() {
        let state = ReplayState::default();
        let units = FIRST + 5 * EVERY;
        let weights: Vec<u64> = (0..units).filter_map(|_| state.sample_unit()).collect();
        assert_eq!(weights.len() as u64, FIRST + 5);
        assert_eq!(weights.iter().sum::<u64>(), units);
    }
}
