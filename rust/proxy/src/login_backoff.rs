//! Adapts the timeout of server logins: it grows after each login that timed out.
//!
//! An abandoned login costs the server as much as a successful one. With a fixed timeout, no login
//! to an overloaded server succeeds, and the retries keep it overloaded. After a failover, all
//! pools log in at once.
//!
//! Rules
//! - After a timeout, the next login gets twice as long.
//! - After a success, the next login gets twice the time that it took, and at least the usual
//!   timeout.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::login_refusal::ConnectError;

/// The longest timeout: half of the default `hold_for_s`.
const MOST: Duration = Duration::from_secs(15);

/// The login timeout of one node.
#[derive(Debug, Default)]
pub struct LoginTimeout {
    /// The adapted timeout, in microseconds. It applies if it exceeds the usual one.
    own: AtomicU64,
}

impl LoginTimeout {
    /// Runs a login with the current timeout, and adapts the timeout.
    pub async fn run_login<T>(
        &self,
        usual: Duration,
        login: impl Future<Output = Result<T, ConnectError>>,
    ) -> Result<T, ConnectError> {
        let (began, within) = (Instant::now(), self.current(usual));
        let Ok(done) = timeout(within, login).await else {
            self.on_timed_out(within);
            return Err(ConnectError::Timeout);
        };
        if done.is_ok() {
            self.on_login_done(began.elapsed());
        }
        done
    }

    fn current(&self, usual: Duration) -> Duration {
        usual.max(Duration::from_micros(self.own.load(Relaxed)))
    }

    fn on_timed_out(&self, after: Duration) {
        // Concurrent logins that time out double the timeout only once.
        self.own.fetch_max(double_timeout(after), Relaxed);
    }

    fn on_login_done(&self, after: Duration) {
        self.own.store(double_timeout(after), Relaxed);
    }
}

fn double_timeout(time: Duration) -> u64 {
    (time * 2).min(MOST).as_micros() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The timeout of each attempt, in seconds, if a login takes `takes_s`.
    fn given(patience: &LoginTimeout, takes_s: u64, times: usize) -> Vec<u64> {
        let takes = Duration::from_secs(takes_s);
        let next = |_| {
            let within = patience.current(Duration::from_secs(1));
            if takes > within {
                patience.on_timed_out(within);
                patience.on_timed_out(within);
            } else {
                patience.on_login_done(takes);
            }
            within.as_secs()
        };
        (0..times).map(next).collect()
    }

    #[test]
    fn a_busy_server_gets_the_time_that_it_needs_and_no_more_afterwards() {
        let patience = LoginTimeout::default();
        assert_eq!(given(&patience, 3, 5), [1, 2, 4, 6, 6]);
        assert_eq!(given(&patience, 0, 3), [6, 1, 1]);
        assert_eq!(given(&patience, 1000, 6), [1, 2, 4, 8, 15, 15]);
    }
}
