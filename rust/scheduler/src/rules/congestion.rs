//! Judges whether the application is overloaded.
//!
//! A request votes once: it is answered in time, or it is overdue.  One overdue request is a *delay*, which stops growth
//! and learning.  An *overload* needs two overdue votes, and a majority of the flows that have voted.

use std::collections::{BTreeMap, VecDeque};

use super::flow::FlowKey;

const VOTE_WINDOW_S: f64 = 2.0;
const MOST_VOTES: usize = 24;
/// A flow is overdue if this share of its requests is.  If one of two processes is full, only half of them are delayed.
const OVERDUE_SHARE: f64 = 0.3;
/// An overload that is under control causes few such votes, so it is taken to last this long after them.
const OVERLOAD_S: f64 = 10.0;

#[derive(Debug)]
struct Vote {
    cast_s: f64,
    flow: FlowKey,
    /// The slow requests at its start.  None if it was in time.
    load_if_overdue: Option<usize>,
}

/// The overdue requests since the latest one that was answered in time.
#[derive(Debug)]
struct Delay {
    last_started_s: f64,
    last_seen_s: f64,
    is_load_to_blame: bool,
    /// When the first overdue request was answered that took about as long as the latest, and how long that was.
    first_answer: Option<(f64, f64)>,
}

#[derive(Default, Debug)]
pub struct Congestion {
    votes: VecDeque<Vote>,
    delay: Option<Delay>,
    overloaded_until_s: f64,
}

impl Congestion {
    /// Whether a request is overdue, and no later one has been answered in time.
    pub fn has_delay(&self) -> bool {
        self.delay.is_some()
    }

    /// Whether there is a delay that may come from the load.
    pub fn suspects_load(&self) -> bool {
        self.delay.as_ref().is_some_and(|delay| delay.is_load_to_blame)
    }

    pub fn is_overloaded(&self, now_s: f64) -> bool {
        now_s < self.overloaded_until_s
    }

    pub fn note_in_time(&mut self, now_s: f64, flow: &FlowKey, started_s: f64) {
        self.delay.take_if(|delay| started_s > delay.last_started_s);
        self.add_vote(now_s, flow, None);
    }

    /// `blamed_load` is None if the load can't be the cause.  Such a request has no vote.
    pub fn note_overdue(&mut self, now_s: f64, flow: &FlowKey, started_s: f64, blamed_load: Option<usize>) {
        let earlier = self.delay.as_ref();
        self.delay = Some(Delay {
            last_started_s: earlier.map_or(started_s, |delay| delay.last_started_s.max(started_s)),
            last_seen_s: now_s,
            is_load_to_blame: blamed_load.is_some(),
            first_answer: earlier.and_then(|delay| delay.first_answer),
        });
        if blamed_load.is_some() {
            self.add_vote(now_s, flow, blamed_load);
        }
    }

    pub fn note_still_overdue(&mut self, now_s: f64) {
        if let Some(delay) = &mut self.delay {
            delay.last_seen_s = now_s;
        }
    }

    /// Returns whether this request started after the answer to another that has taken about as long.  Then the cause
    /// was no stall that has ended.
    pub fn note_overdue_answer(&mut self, now_s: f64, started_s: f64) -> bool {
        let took_s = now_s - started_s;
        self.delay.as_mut().is_some_and(|delay| {
            let is_alike = |(_, first_took_s): &(f64, f64)| (0.5..2.0).contains(&(took_s / first_took_s));
            let first_answer = delay.first_answer.filter(is_alike).unwrap_or((now_s, took_s));
            delay.first_answer = Some(first_answer);
            started_s >= first_answer.0
        })
    }

    fn add_vote(&mut self, now_s: f64, flow: &FlowKey, load_if_overdue: Option<usize>) {
        if self.votes.len() == MOST_VOTES {
            self.votes.pop_front();
        }
        self.votes.push_back(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            load_if_overdue,
        });
    }

    /// Counts the votes.  If they show an overload, returns how many slow requests ran when it began.
    pub fn count_votes(&mut self, now_s: f64) -> Option<usize> {
        self.votes.retain(|vote| now_s - vote.cast_s < VOTE_WINDOW_S);
        self.delay.take_if(|delay| now_s - delay.last_seen_s > VOTE_WINDOW_S);
        let mut loads: Vec<usize> = self.votes.iter().filter_map(|vote| vote.load_if_overdue).collect();
        if loads.len() < 2 || !self.are_most_flows_overdue() {
            return None;
        }
        self.votes.clear();
        self.overloaded_until_s = now_s + OVERLOAD_S;
        loads.sort_unstable();
        Some(loads[loads.len() / 4])
    }

    fn are_most_flows_overdue(&self) -> bool {
        let mut balances: BTreeMap<&FlowKey, f64> = BTreeMap::new();
        for vote in &self.votes {
            *balances.entry(&vote.flow).or_default() += f64::from(vote.load_if_overdue.is_some()) - OVERDUE_SHARE;
        }
        2 * balances.values().filter(|balance| **balance >= 0.0).count() > balances.len()
    }
}
