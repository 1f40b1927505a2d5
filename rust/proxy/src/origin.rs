//! Knows a server's process and replication origin, and when to check them (see `replay::origin`).

use std::io;

use flightmode_pooler::replay::origin::{take_answer, Answer, Check, Found, Unchecked};
use flightmode_pooler::replay::reason::Reason;

use crate::server::Server;

const WHO: &str = "SELECT pid, \
    (extract(epoch FROM backend_start) * 1000000)::int8 - 946684800000000, datid, \
    (pg_control_system()).system_identifier FROM pg_stat_get_activity(pg_backend_pid())";
/// A server with an origin looks for consumers at least this often, while it is used.
const WATCH_EVERY_S: f64 = 1.0;
/// One without an origin tries this often to get one.
const TAKE_EVERY_S: f64 = 10.0;

/// Which data a server has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub database: u32,
    system: i64,
    /// A restore in place begins a new life of the cluster (see `pooler::topology`).
    life: u64,
}

/// What a server has said about itself.
#[derive(Clone, Copy, Debug)]
pub struct Backend {
    /// Its pid, and when it started.
    pub process: Option<(u32, i64)>,
    pub place: Place,
    pub origin: Result<u32, Reason>,
    /// None of its later transactions gets a lower ID. It changes only between two units.
    pub floor: u64,
    /// Its settings forbade a replay when it was last checked. Only a sample relies on that.
    pub opts_out: bool,
    /// When it last answered a check as a primary.
    checked_s: f64,
}

impl Backend {
    pub const UNKNOWN: Self = Self {
        process: None,
        place: Place {
            database: 0,
            system: 0,
            life: 0,
        },
        origin: Err(Reason::NoOrigin),
        floor: 0,
        opts_out: false,
        checked_s: f64::MIN,
    };

    pub fn is_due(&self, now_s: f64) -> bool {
        let every_s = self.origin.map_or(TAKE_EVERY_S, |_| WATCH_EVERY_S);
        now_s >= self.checked_s + every_s
    }

    /// Takes the result of a check. Returns whether the server is fit for further clients.
    pub fn on_checked(
        &mut self,
        check: Check,
        found: Result<Found, Unchecked>,
        now_s: f64,
    ) -> bool {
        let Ok(found) = found else {
            // A refused `Take` has got nothing. After any other failure, the origin is in doubt.
            let is_known = (check, found) == (Check::Take, Err(Unchecked::Refused));
            if is_known {
                self.checked_s = now_s;
            }
            return is_known;
        };
        (self.floor, self.opts_out, self.checked_s) = (found.floor, found.opts_out, now_s);
        let lacking = if found.has_consumers {
            Reason::Consumers
        } else {
            Reason::NoOrigin
        };
        match check {
            Check::Take => self.origin = found.origin.ok_or(lacking),
            Check::Watch { gives_up: true, .. } if found.has_consumers => {
                self.origin = Err(lacking);
            }
            Check::Watch { .. } => (),
        }
        !(found.has_consumers && self.origin.is_ok())
    }
}

/// Asks a new server who it is, and takes an origin if `takes` is true.
pub async fn introduce(server: &mut Server, life: u64, takes: bool, now_s: f64) -> io::Result<()> {
    let read = |[pid, started, database, system]: [String; 4]| {
        let process = (pid.parse().ok()?, started.parse().ok()?);
        let (database, system) = (database.parse().ok()?, system.parse().ok()?);
        Some((
            process,
            Place {
                database,
                system,
                life,
            },
        ))
    };
    let who = server.ask_as_login(WHO).await?.last().and_then(read);
    let (Some((process, place)), Some(recorder)) = (who, &mut server.recorder) else {
        return Ok(());
    };
    (recorder.backend.process, recorder.backend.place) = (Some(process), place);
    if takes {
        take(server, now_s).await
    } else {
        Ok(())
    }
}

/// Takes an origin for a primary that has none, and waits for the result.
pub async fn take(server: &mut Server, now_s: f64) -> io::Result<()> {
    let lacks = |backend: Backend| backend.process.is_some() && backend.origin.is_err();
    if server.is_standby
        || !server
            .recorder
            .as_ref()
            .is_some_and(|one| lacks(one.backend))
    {
        return Ok(());
    }
    let (mut request, mut output) = (Vec::new(), bytes::BytesMut::new());
    Check::Take.write(&mut request);
    server.unsent.extend_from_slice(&request);
    let found = loop {
        output.extend_from_slice(&server.next_answer().await?);
        if let Answer::Over(found) = take_answer(&mut output) {
            break found;
        }
    };
    let is_fit = (server.recorder.as_mut())
        .is_none_or(|recorder| recorder.backend.on_checked(Check::Take, found, now_s));
    (is_fit.then_some(())).ok_or(io::Error::other("its replication origin is in doubt"))
}
