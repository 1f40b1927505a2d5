//! Learns the application's capacity from the answers that come late.
//!
//! Each request *votes* once: it was answered in its page's usual time, or it is late.  One slow page proves nothing,
//! so the limits are cut only when most pages are late.  And the load must be able to explain the delay.  A stall, such
//! as a failover, begins at a load that has done no harm before, so it cuts nothing, and its answers teach nothing.

use std::collections::{BTreeMap, VecDeque};

use super::flow::FlowKey;
use super::limit::{ByClass, CLASSES, Class, Limit};
use super::usual_time::Trust;

const VOTES_COUNT_S: f64 = 2.0;
/// When requests that take longer hold all threads, visitors are hurt.
const HARMFUL_S: f64 = 1.6;
const SILENCE_S: f64 = 0.5;
const MOST_VOTES: usize = 24;
/// A page is late if this share of its requests is.  One full process of a server's two delays only half of them.
const LATE_SHARE: f64 = 0.3;

/// What ran, and what waited, when a request started.
#[derive(Clone, Copy, Default, Debug)]
pub struct Load {
    pub running: ByClass<usize>,
    pub has_queue: ByClass<bool>,
    pub slow_ends: usize,
}

#[derive(Debug)]
struct Vote {
    cast_s: f64,
    flow: FlowKey,
    /// None if it was in time.
    late_beside: Option<Load>,
}

#[derive(Debug)]
pub struct Capacity {
    pub limits: ByClass<Limit>,
    votes: VecDeque<Vote>,
    /// When the latest late request started, until a later one is answered in time.  No limit grows meanwhile.
    doubted_s: Option<f64>,
    late_s: f64,
    in_time_s: f64,
    /// How many slow requests have ended so far.
    pub slow_ends: usize,
    answered_s: f64,
    /// When the application last answered again after a silence.
    resumed_s: f64,
    /// When a cut was last taken back.
    acquitted_s: f64,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            limits: ByClass(CLASSES.map(Limit::new)),
            votes: VecDeque::new(),
            doubted_s: None,
            late_s: f64::NEG_INFINITY,
            in_time_s: f64::NEG_INFINITY,
            slow_ends: 0,
            answered_s: f64::NEG_INFINITY,
            resumed_s: f64::NEG_INFINITY,
            acquitted_s: f64::NEG_INFINITY,
        }
    }
}

impl Capacity {
    /// Takes an answer, and returns how far its page may learn from it.
    pub fn weigh_answer(&mut self, now_s: f64, started_s: f64, load: Load, is_late: bool, has_voted: bool) -> Trust {
        let silent_s = now_s - std::mem::replace(&mut self.answered_s, now_s);
        if is_late && silent_s > SILENCE_S && self.in_time_s > self.resumed_s {
            self.resumed_s = now_s;
        }
        let is_harmless = |class| !self.limits[class].may_cause_delay(load.running[class], load.has_queue[class]);
        let is_light = |class| !load.has_queue[class] || self.limits[class].is_light(now_s, load.running[class]);
        let are_others_in_time = !has_voted && self.late_s < started_s - VOTES_COUNT_S && self.in_time_s > started_s;
        let is_slower = is_late && (are_others_in_time || CLASSES.into_iter().all(is_harmless));
        match () {
            () if is_late && started_s < self.resumed_s => Trust::None,
            () if is_slower || now_s - self.acquitted_s < VOTES_COUNT_S => Trust::Full,
            () if CLASSES.into_iter().all(is_light) => Trust::Some,
            () => Trust::None,
        }
    }

    pub fn may_grow(&self) -> bool {
        self.doubted_s.is_none()
    }

    pub fn note_prompt_answer(&mut self, now_s: f64, load: Load) {
        for class in CLASSES {
            self.limits[class].note_harmless(now_s, load.running[class]);
        }
    }

    pub fn vote_in_time(&mut self, now_s: f64, flow: &FlowKey, started_s: f64) {
        self.in_time_s = now_s;
        self.doubted_s = self.doubted_s.filter(|doubted_s| started_s <= *doubted_s);

        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            late_beside: None,
        });
    }

    pub fn vote_late(&mut self, now_s: f64, flow: &FlowKey, started_s: f64, load: Load) {
        self.late_s = now_s;
        self.doubted_s = Some(self.doubted_s.unwrap_or(started_s).max(started_s));
        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            late_beside: Some(load),
        });
    }

    /// Takes the answer of a request that has voted late.
    ///
    /// `slowest_s` is how long a request of the slowest flow takes.
    pub fn note_delay(&mut self, now_s: f64, started_s: f64, load: Load, delay_s: f64, slowest_s: f64) {
        let slow = &mut self.limits[Class::Slow];
        let slow_load = load.running[Class::Slow];
        let may_be_slow_ones = slow.may_cause_delay(slow_load, load.has_queue[Class::Slow]);
        if may_be_slow_ones && slowest_s > HARMFUL_S && delay_s > HARMFUL_S / 2.0 {
            // It got a thread only after so many slow requests had ended.
            let too_many = self.slow_ends - load.slow_ends;
            slow.note_harm(
                now_s,
                started_s,
                slow_load.saturating_sub(too_many).max(slow_load / 4),
                delay_s,
            );
        }
        // A cut of the quick requests can't help while the slow ones hold the threads.
        let class = if may_be_slow_ones { Class::Slow } else { Class::Quick };
        if self.limits[class].note_delay(started_s, load.running[class], delay_s) {
            self.acquitted_s = now_s;
        }
    }

    fn add_vote(&mut self, vote: Vote) {
        if self.votes.len() == MOST_VOTES {
            self.votes.pop_front();
        }
        self.votes.push_back(vote);
    }

    /// Counts the votes, and cuts a limit if they say so.  `is_overdue`: a request that has voted late still runs.
    pub fn count_votes(&mut self, now_s: f64, is_overdue: bool) {
        self.votes.retain(|vote| now_s - vote.cast_s < VOTES_COUNT_S);
        if self.votes.is_empty() && !is_overdue {
            self.doubted_s = None;
        }
        if !self.are_most_pages_late() || now_s - self.acquitted_s < VOTES_COUNT_S {
            return;
        }
        let late: Vec<Load> = self.votes.drain(..).filter_map(|vote| vote.late_beside).collect();
        let suspects: Vec<(Class, usize, bool)> = CLASSES
            .into_iter()
            .filter_map(|class| self.find_harmful_load(class, &late))
            .collect();
        // A class with a queue takes all that it gets, so it is the likelier cause.
        let has_any_queue = suspects.iter().any(|(_, _, had_queue)| *had_queue);
        for (class, load, _) in suspects.iter().filter(|(_, _, had_queue)| *had_queue == has_any_queue) {
            self.limits[*class].cut(now_s, *load);
        }
    }

    fn are_most_pages_late(&self) -> bool {
        if self.votes.iter().filter(|vote| vote.late_beside.is_some()).count() < 2 {
            return false;
        }
        let mut counts: BTreeMap<&FlowKey, (f64, f64)> = BTreeMap::new();
        for vote in &self.votes {
            let (late, all) = counts.entry(&vote.flow).or_default();
            *late += f64::from(u8::from(vote.late_beside.is_some()));
            *all += 1.0;
        }
        2 * counts.values().filter(|(late, all)| *late >= LATE_SHARE * all).count() > counts.len()
    }

    /// Returns the load of this class at which the delays began, and whether it had a queue, if it can be their cause.
    fn find_harmful_load(&self, class: Class, late: &[Load]) -> Option<(Class, usize, bool)> {
        let mut loads: Vec<(usize, bool)> = late
            .iter()
            .map(|load| (load.running[class], load.has_queue[class]))
            .collect();
        loads.sort_unstable();
        let (load, had_queue) = loads[loads.len() / 4];
        self.limits[class]
            .may_cause_delay(load, had_queue)
            .then_some((class, load, had_queue))
    }
}
