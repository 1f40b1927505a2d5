//! Tracks what a client is doing and since when, for its timeouts and for the statistics.

use std::cell::Cell;

use flightmode_wire::server::TxStatus;

use crate::stats::PoolCounters;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientState {
    /// Idle, between transactions.
    #[default]
    Idle,
    /// Waiting for a server.
    Waiting,
    /// A server is running its statement.
    Running,
    /// Idle inside a transaction.
    InTransaction,
}

/// One client's activity. All times are seconds on the shard's clock.
#[derive(Default)]
pub struct ActivityTimer {
    doing: Cell<ClientState>,
    since_s: Cell<f64>,
    transaction_since_s: Cell<Option<f64>>,
    /// A cancel request was sent for the current statement.
    struck: Cell<bool>,
    /// The client got an error in the current transaction.
    failed: Cell<bool>,
    /// When a part of an answer last came, or the server last waited for the client.
    progress_s: Cell<f64>,
}

impl ActivityTimer {
    pub fn new(now_s: f64) -> Self {
        let activity = Self::default();
        activity.since_s.set(now_s);
        activity
    }

    pub fn state(&self) -> ClientState {
        self.doing.get()
    }

    /// The seconds since the current activity began.
    pub fn state_age_s(&self, now_s: f64) -> f64 {
        now_s - self.since_s.get()
    }

    /// For how long a running statement has made no progress. Zero if none runs.
    pub fn unanswered_s(&self, now_s: f64) -> f64 {
        match self.doing.get() {
            ClientState::Running => now_s - self.since_s.get().max(self.progress_s.get()),
            _ => 0.0,
        }
    }

    /// Notes that bytes have come from the server.
    pub fn on_answer(&self, now_s: f64) {
        self.progress_s.set(now_s);
    }

    /// Notes that the server did not hold the client up until `at_s`.
    pub fn on_progress(&self, at_s: f64) {
        self.progress_s.set(self.progress_s.get().max(at_s));
    }

    /// Notes that the client got an error.
    pub fn on_error(&self) {
        self.failed.set(true);
    }

    fn set_state(&self, doing: ClientState, now_s: f64) {
        self.doing.set(doing);
        self.since_s.set(now_s);
        self.struck.set(false);
    }

    pub fn on_waiting(&self, now_s: f64) {
        self.set_state(ClientState::Waiting, now_s);
    }

    /// Whether `on_sent` would change nothing.
    pub fn is_running(&self) -> bool {
        self.doing.get() == ClientState::Running && self.transaction_since_s.get().is_some()
    }

    /// Notes that a message of the client goes to its server.
    pub fn on_sent(&self, now_s: f64) {
        if self.doing.get() != ClientState::Running {
            self.set_state(ClientState::Running, now_s);
        }
        if self.transaction_since_s.get().is_none() {
            self.transaction_since_s.set(Some(now_s));
        }
    }

    /// Counts a finished query or group. `behind`: more pipelined requests are in flight.
    pub fn on_ready(&self, status: TxStatus, behind: bool, now_s: f64, counts: &PoolCounters) {
        counts.on_query(self.state_age_s(now_s));
        if status == TxStatus::Idle {
            let since_s = self.transaction_since_s.take().unwrap_or(now_s);
            counts.on_transaction(now_s - since_s, self.failed.take());
        }
        match (behind, status) {
            (true, _) => self.set_state(ClientState::Running, now_s),
            (false, TxStatus::Idle) => self.set_state(ClientState::Idle, now_s),
            (false, _) => self.set_state(ClientState::InTransaction, now_s),
        }
    }

    /// Ends a wait or a request without counting it.
    pub fn end_uncounted(&self, status: TxStatus, now_s: f64) {
        self.transaction_since_s.set(None);
        if status == TxStatus::Idle {
            self.failed.set(false);
        }
        let doing = match status {
            TxStatus::Idle => ClientState::Idle,
            _ => ClientState::InTransaction,
        };
        self.set_state(doing, now_s);
    }

    /// Whether `query_s` has cancelled the running statement.
    pub fn is_cancelled(&self) -> bool {
        self.struck.get()
    }

    /// Notes a cancel request. Returns `false` if one was already sent for this statement.
    pub fn on_cancel(&self) -> bool {
        !self.struck.replace(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_lasts_from_its_first_message_to_the_end_of_its_last() {
        let (activity, counts) = (ActivityTimer::new(0.0), PoolCounters::default());
        activity.on_waiting(1.0);
        activity.on_sent(2.0);
        activity.on_sent(2.5);
        activity.on_ready(TxStatus::Open, false, 3.0, &counts);
        assert_eq!(activity.state(), ClientState::InTransaction);
        activity.on_sent(10.0);
        activity.on_ready(TxStatus::Idle, false, 12.0, &counts);
        assert_eq!(activity.state(), ClientState::Idle);
        let sums = counts.snapshot();
        assert_eq!((sums.queries, sums.transactions), (2, 1));
        assert!((sums.query_s - 3.0).abs() < 1e-6, "{}", sums.query_s);
        assert!((sums.transaction_s - 10.0).abs() < 1e-6);
    }

    #[test]
    fn a_transaction_with_an_error_is_no_success_and_the_next_one_is() {
        let (activity, counts) = (ActivityTimer::new(0.0), PoolCounters::default());
        activity.on_error();
        activity.on_ready(TxStatus::Failed, false, 1.0, &counts);
        activity.on_ready(TxStatus::Idle, false, 2.0, &counts);
        assert_eq!(counts.snapshot().succeeded, 0);
        activity.on_ready(TxStatus::Idle, false, 3.0, &counts);
        assert_eq!(counts.snapshot().succeeded, 1);
        // The proxy's own error ends a statement without `on_ready`.
        activity.on_error();
        activity.end_uncounted(TxStatus::Idle, 4.0);
        activity.on_ready(TxStatus::Idle, false, 5.0, &counts);
        assert_eq!(counts.snapshot().succeeded, 2);
    }

    #[test]
    fn a_statement_is_unanswered_since_its_start_or_its_last_progress() {
        let (activity, counts) = (ActivityTimer::new(0.0), PoolCounters::default());
        let at = |now_s: f64| activity.unanswered_s(now_s) as u32;
        activity.on_answer(1.0);
        activity.on_sent(10.0);
        assert_eq!(at(30.0), 20);
        activity.on_answer(28.0);
        activity.on_progress(12.0);
        assert_eq!(at(30.0), 2);
        activity.on_ready(TxStatus::Open, false, 31.0, &counts);
        assert_eq!(at(99.0), 0);
    }

    #[test]
    fn a_statement_is_struck_once_and_the_next_one_again() {
        let (activity, counts) = (ActivityTimer::new(0.0), PoolCounters::default());
        activity.on_sent(1.0);
        assert!(activity.on_cancel());
        assert!(!activity.on_cancel());
        activity.on_ready(TxStatus::Idle, true, 2.0, &counts);
        assert!(activity.on_cancel());
    }
}
