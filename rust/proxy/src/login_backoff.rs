//! How long a server may take for a login: longer after one that was given up.
//!
//! Intuition: a login that is given up has cost the server as much as one that ends well.  With one
//! limit for all times nobody gets into a server that is busy, and whoever tries again keeps it busy.
//! After a failover everybody tries at once.
//!
//! Rules
//! - who is given up has had twice as long as the one before;
//! - the next one has twice as long as the last that got in, or the usual time.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{timeout, Instant};

use crate::login_refusal::ConnectError;

/// Half of the time that clients are held by default.
const MOST: Duration = Duration::from_secs(15);

/// With one server.
#[derive(Debug, Default)]
pub struct Patience {
    /// In microseconds, where it is more than usual.
    own: AtomicU64,
}

impl Patience {
    /// What the server does for a login, or `Timeout`.
    pub async fn with<T>(
        &self,
        usual: Duration,
        login: impl Future<Output = Result<T, ConnectError>>,
    ) -> Result<T, ConnectError> {
        let (began, within) = (Instant::now(), self.within(usual));
        let Ok(done) = timeout(within, login).await else {
            self.on_given_up(within);
            return Err(ConnectError::Timeout);
        };
        if done.is_ok() {
            self.on_done(began.elapsed());
        }
        done
    }

    fn within(&self, usual: Duration) -> Duration {
        usual.max(Duration::from_micros(self.own.load(Relaxed)))
    }

    fn on_given_up(&self, after: Duration) {
        // Of those who tried at one time each says so, and they count once.
        self.own.fetch_max(twice(after), Relaxed);
    }

    fn on_done(&self, after: Duration) {
        self.own.store(twice(after), Relaxed);
    }
}

fn twice(time: Duration) -> u64 {
    (time * 2).min(MOST).as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many seconds a server is given that takes so many, each time.
    fn given(patience: &Patience, takes_s: u64, times: usize) -> Vec<u64> {
        let takes = Duration::from_secs(takes_s);
        let next = |_| {
            let within = patience.within(Duration::from_secs(1));
            if takes > within {
                patience.on_given_up(within);
                patience.on_given_up(within);
            } else {
                patience.on_done(takes);
            }
            within.as_secs()
        };
        (0..times).map(next).collect()
    }

    #[test]
    fn a_busy_server_gets_the_time_that_it_needs_and_no_more_afterwards() {
        let patience = Patience::default();
        assert_eq!(given(&patience, 3, 5), [1, 2, 4, 6, 6]);
        assert_eq!(given(&patience, 0, 3), [6, 1, 1]);
        assert_eq!(given(&patience, 1000, 6), [1, 2, 4, 8, 15, 15]);
    }
}
