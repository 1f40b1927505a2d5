//! What a server has said about its process and its replication origin, and when to ask again.

use flightmode_pooler::replay::reason::NoReplayReason;
use flightmode_pooler::replay::replication_origin::{CheckFailure, CheckResult, OriginCheck};
use flightmode_pooler::replay::xid_horizon::{PostmasterEpoch, XidHorizon};

/// A server with an origin is checked at least this often, while it is used.
const WATCH_EVERY_S: f64 = 1.0;
/// One without an origin tries this often to get one.
const TAKE_EVERY_S: f64 = 10.0;

/// Which data a server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataIdentity {
    pub database: u32,
    pub system: i64,
    /// A restore in place begins a new life of the cluster (see `pooler::topology`).
    pub life: u64,
}

/// What a server has said about itself.
#[derive(Clone, Copy, Debug)]
pub struct BackendInfo {
    /// Its pid, and when it started.
    pub process: Option<(u32, i64)>,
    pub place: DataIdentity,
    pub incarnation: PostmasterEpoch,
    /// Its database has the function that marks a table lock.
    pub takes_marks: bool,
    /// What its last check between two units has seen.
    pub horizon: Option<XidHorizon>,
    pub origin: Result<u32, NoReplayReason>,
    /// None of its later transactions gets a lower ID. It changes only between two units.
    pub floor: u64,
    /// Its settings forbade a replay when it was last checked. Only a sample relies on that.
    pub opts_out: bool,
    /// Its default isolation level then was above READ COMMITTED. The same holds.
    pub keeps_snapshots: bool,
    /// When it last answered a check as a primary.
    checked_s: f64,
}

impl BackendInfo {
    pub const UNKNOWN: Self = Self {
        process: None,
        place: DataIdentity {
            database: 0,
            system: 0,
            life: 0,
        },
        incarnation: (0, 0),
        takes_marks: false,
        horizon: None,
        origin: Err(NoReplayReason::NoOrigin),
        floor: 0,
        opts_out: false,
        keeps_snapshots: false,
        checked_s: f64::MIN,
    };

    /// The `floor`, if no transaction with a lower ID still ran then. Each later commit of a write
    /// moves the end of all snapshots past it, also a `COMMIT PREPARED`.
    pub fn quiet_xid(&self) -> Option<u64> {
        self.horizon.map(|seen| seen.xmin).filter(|xmin| *xmin == self.floor)
    }

    pub fn is_check_due(&self, now_s: f64) -> bool {
        let every_s = self.origin.map_or(TAKE_EVERY_S, |_| WATCH_EVERY_S);
        now_s >= self.checked_s + every_s
    }

    /// Takes the result of a check. Returns whether the server is fit for further clients.
    pub fn on_checked(&mut self, check: OriginCheck, found: Result<CheckResult, CheckFailure>, now_s: f64) -> bool {
        let Ok(found) = found else {
            // A refused `Take` has got nothing. After any other failure, the origin is in doubt.
            let is_known = (check, found) == (OriginCheck::Take, Err(CheckFailure::Refused));
            if is_known {
                self.checked_s = now_s;
            }
            return is_known;
        };
        if !matches!(check, OriginCheck::Watch { is_inside: true, .. }) {
            (self.floor, self.checked_s) = (found.floor, now_s);
            (self.horizon, self.takes_marks) = (Some(found.horizon), found.takes_marks);
            (self.opts_out, self.keeps_snapshots) = (found.opts_out, found.keeps_snapshots);
        }
        let lacking = if found.allows_slots {
            NoReplayReason::Consumers
        } else {
            NoReplayReason::NoOrigin
        };
        if check == OriginCheck::Take {
            self.origin = found.origin.ok_or(lacking);
        }
        true
    }
}
