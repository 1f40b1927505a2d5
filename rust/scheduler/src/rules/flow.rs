//! A flow: the requests that share one queue, and what is known of them.

use std::collections::BTreeMap;
use std::rc::Rc;

use super::fading_sum::FadingSum;
use super::usual_time::UsualTime;
use super::{Id, PATIENCE_S};

/// A visitor hardly notices this wait for a thread.
const MOMENT_MS: u32 = 800;
pub const MOMENT_S: f64 = MOMENT_MS as f64 / 1000.0;
/// A flow is quick if its requests usually end within this time.
const QUICK_S: f64 = 0.75 * MOMENT_S;
/// A flow's credit is at most this many times the requests that it has lately had running, because it may begin to hang.
const MOST_GROWTH: f64 = 3.0;
/// A longer queue inside an overloaded application would not keep it any busier.
const SHORT_QUEUE_S: f64 = 0.3;
/// With less, no request has ended for about two seconds.
const LEAST_CREDIT: f64 = 0.1;
/// After this wait, a growing queue serves its newest request first.
const STANDING_QUEUE_S: f64 = 0.5;
const VERY_LONG_S: f64 = 10.0;

pub type Credit = FadingSum<MOMENT_MS>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FlowKey {
    pub page: Rc<str>,
    /// Whether it has the page's heavy clients (`clients.rs`), or its other visitors.
    pub is_heavy: bool,
}

impl FlowKey {
    pub fn to_heavy(&self) -> Self {
        Self {
            is_heavy: true,
            ..self.clone()
        }
    }

    pub fn path(&self) -> Option<&str> {
        self.page.split([' ', '?']).nth(1)
    }

    pub fn is_write(&self) -> bool {
        !["GET ", "HEAD ", "OPTIONS "]
            .iter()
            .any(|method| self.page.starts_with(method))
    }
}

#[derive(Default, Debug)]
pub struct Flow {
    /// When each waiting request arrived.  IDs rise with time.
    pub waiting: BTreeMap<Id, f64>,
    /// When each running request started, by its place in the order of all starts.
    pub running: BTreeMap<u64, f64>,
    pub usual: UsualTime,
    /// How long a response takes after its first byte.  None until one has ended.
    body_s: Option<f64>,
    /// The usual time follows a page that has become slow only gradually.
    last_held_s: f64,
    /// The requests that have ended in the last moment.  About as many will end in the next.
    credit: Credit,
    pub arrivals: FadingSum,
    /// Arrivals less starts.  It stays near 0 for clients that wait for one answer before they ask again.
    pub surplus: FadingSum,
    pub last_arrival_s: f64,
    /// The clients that have left the queue.
    pub departures: FadingSum,
    /// When the latest request started that was answered in time.
    pub in_time_started_s: f64,
    /// Whether it has ever been quick after more than a few answers.
    pub was_quick: bool,
}

impl Flow {
    /// Returns a new flow that has this one's usual times.
    pub fn branch(&self) -> Self {
        Self {
            usual: self.usual.as_guess(),
            body_s: self.body_s,
            ..Self::default()
        }
    }

    /// Takes a response that has ended, and returns the credit that it has earned.
    pub fn note_end(&mut self, now_s: f64, held_s: f64, body_s: f64, is_overloaded: bool) -> f64 {
        self.body_s = Some(self.body_s.map_or(body_s, |mean_s| mean_s + (body_s - mean_s) / 4.0));
        self.last_held_s = held_s;
        self.was_quick |= self.is_quick() && !self.usual.has_few_samples();
        let longest_s = if is_overloaded {
            MOMENT_S.min(self.cost_s() + SHORT_QUEUE_S)
        } else {
            MOMENT_S
        };
        let credit = longest_s.min(MOST_GROWTH * held_s) / MOMENT_S;
        self.credit.add(now_s, credit);
        credit
    }

    pub fn credit(&self, now_s: f64) -> f64 {
        self.credit.at(now_s)
    }

    pub fn count_uncovered(&self, now_s: f64) -> usize {
        self.running.len().saturating_sub(self.credit(now_s).round() as usize)
    }

    /// Returns how long a request usually holds its thread.  Until one has ended, the flow is taken for slow.
    pub fn cost_s(&self) -> f64 {
        self.usual_duration_s().unwrap_or(PATIENCE_S)
    }

    pub fn usual_duration_s(&self) -> Option<f64> {
        Some(self.usual.mean_s()? + self.body_s?)
    }

    pub fn is_quick(&self) -> bool {
        self.cost_s() <= QUICK_S
    }

    /// Returns how much its running requests occupy the application.
    pub fn work_s(&self) -> f64 {
        self.running.len() as f64 * self.cost_s()
    }

    /// Returns how long the next request will take: as long as usual, or as the newest running one already has.
    pub fn expect_duration_s(&self, now_s: f64) -> f64 {
        let newest_started_s = self.running.values().next_back().unwrap_or(&now_s);
        self.usual_duration_s().unwrap_or(QUICK_S).max(now_s - newest_started_s)
    }

    /// Returns when its oldest request started, if that is overdue and no later one has been answered in time.
    pub fn stuck_since_s(&self, now_s: f64) -> Option<f64> {
        let started_s = *self.running.values().next()?;
        (now_s - started_s > self.usual.overdue_after_s() && self.in_time_started_s <= started_s).then_some(started_s)
    }

    /// Whether it has been stuck for long, while another flow has had a later request answered in time.
    pub fn hangs(&self, now_s: f64, others_in_time_started_s: f64) -> bool {
        self.stuck_since_s(now_s).is_some_and(|since_s| {
            now_s - since_s > PATIENCE_S + self.usual.overdue_after_s() && since_s < others_in_time_started_s
        })
    }

    /// Whether a page that used to be quick is slow now, or hangs, alone or with all others.
    pub fn has_slowed_down(&self, now_s: f64) -> bool {
        self.was_quick && (!self.is_quick() || self.hangs(now_s, f64::INFINITY))
    }

    /// Whether a page that used to be quick now takes very long.
    pub fn has_collapsed(&self, now_s: f64) -> bool {
        let stuck_s = self.stuck_since_s(now_s).map_or(0.0, |since_s| now_s - since_s);
        self.was_quick && stuck_s.max(self.last_held_s) > VERY_LONG_S
    }

    /// Counts the running requests of a slow flow that should end within a moment.
    ///
    /// That is none unless requests have just ended, and many more will follow.  Otherwise a failed probe
    /// would overload the application for a whole request's duration.
    pub fn count_ending(&self, now_s: f64) -> usize {
        let will_end =
            |started_s: &f64, within_s: f64| now_s - started_s + within_s >= self.cost_s().max(self.last_held_s);
        let sixth_started_s = self.running.values().nth(self.running.len() / 6);
        let will_many_follow =
            sixth_started_s.is_some_and(|started_s| will_end(started_s, MOMENT_S.max(self.cost_s() / 4.0)));
        if self.is_quick() || !will_many_follow || self.credit(now_s) < LEAST_CREDIT {
            return 0;
        }
        let oldest = self.running.values().take(self.credit(now_s).ceil() as usize);
        oldest.take_while(|started_s| will_end(started_s, MOMENT_S)).count()
    }

    pub fn waited_s(&self, now_s: f64) -> f64 {
        self.waiting.values().next().map_or(0.0, |arrived_s| now_s - arrived_s)
    }

    /// Whether its next request has waited too long.  Those of other flows may still be in time.
    pub fn is_late(&self, now_s: f64, key: &FlowKey) -> bool {
        let mut arrivals_s = self.waiting.values();
        let next_arrived_s = if self.prefers_newest(now_s, key) {
            arrivals_s.next_back()
        } else {
            arrivals_s.next()
        };
        self.is_quick() && next_arrived_s.is_some_and(|arrived_s| now_s - arrived_s > PATIENCE_S - MOMENT_S)
    }

    /// Whether the queue stands.  Then its oldest request would be answered too late, and so would each after it,
    /// whereas the newest still has a client who waits.
    ///
    /// A program that keeps a fixed number of requests open gets them in order, or some would never run.
    pub fn prefers_newest(&self, now_s: f64, key: &FlowKey) -> bool {
        let duration_s = self.expect_duration_s(now_s);
        let is_growing = self.surplus.at(now_s) > 2.0 + 0.05 * self.arrivals.at(now_s);
        let loses_clients = self.departures.at(now_s) > 0.5;
        let is_long = self.waited_s(now_s) > STANDING_QUEUE_S.min(0.8 * PATIENCE_S - duration_s);
        duration_s <= PATIENCE_S && is_long && (is_growing || loses_clients || !key.is_heavy)
    }
}
