//! Learns the application's capacity from the answers that are overdue.
//!
//! A request votes at most once: in time, or overdue.  Long-running flows and those without a usual time don't vote,
//! and the heaviest flow only while no other does.  One slow page proves nothing, so the limits are cut only when most
//! flows are overdue.  And the load must be able to explain the delay.  A stall, such as a failover, begins at a load
//! that has done no harm before, so it cuts nothing, and its answers don't change the usual times.

use std::collections::{BTreeMap, VecDeque};

use super::flow::FlowKey;
use super::limit::{ByClass, CLASSES, Class, Limit};
use super::usual_time::Trust;

const VOTE_WINDOW_S: f64 = 2.0;
/// When requests that take longer hold all threads, visitors are hurt.
const HARMFUL_S: f64 = 1.6;
const SILENCE_S: f64 = 0.5;
const MOST_VOTES: usize = 24;
/// A flow is overdue if this share of its requests is.  If one of two processes is full, only half of them are delayed.
const OVERDUE_SHARE: f64 = 0.3;

/// The running requests and the queues of each class.  A running request keeps those of its start.
#[derive(Clone, Copy, Default, Debug)]
pub struct Load {
    pub running: ByClass<usize>,
    pub has_queue: ByClass<bool>,
    /// How many slow requests had ended by then.
    pub slow_ends: usize,
    /// The usual times of all running requests together.  No wait for them can be longer.
    pub work_s: f64,
}

impl Load {
    pub fn total(&self) -> usize {
        self.running.0.iter().sum()
    }
}

#[derive(Debug)]
struct Vote {
    cast_s: f64,
    flow: FlowKey,
    /// None if it was in time.
    load_if_overdue: Option<Load>,
}

#[derive(Debug)]
pub struct Capacity {
    pub limits: ByClass<Limit>,
    votes: VecDeque<Vote>,
    /// When the latest overdue request started, until a later one is answered in time.  No limit grows meanwhile.
    overdue_started_s: Option<f64>,
    last_overdue_s: f64,
    last_in_time_s: f64,
    /// How many slow requests have ended so far.
    pub slow_ends: usize,
    last_answer_s: f64,
    /// When the application last answered again after a silence.
    resumed_s: f64,
    /// Until then, delays are known not to come from the load.
    blameless_until_s: f64,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            limits: ByClass(CLASSES.map(Limit::new)),
            votes: VecDeque::new(),
            overdue_started_s: None,
            last_overdue_s: f64::NEG_INFINITY,
            last_in_time_s: f64::NEG_INFINITY,
            slow_ends: 0,
            last_answer_s: f64::NEG_INFINITY,
            resumed_s: f64::NEG_INFINITY,
            blameless_until_s: f64::NEG_INFINITY,
        }
    }
}

impl Capacity {
    /// Returns how much this answer may change its flow's usual time.
    ///
    /// Not at all after a stall or under heavy load.  Fully if the page itself has become slower, or a cut was just
    /// reverted.  Otherwise slowly.
    pub fn weigh_answer(&mut self, now_s: f64, started_s: f64, load: Load, is_overdue: bool, is_voter: bool) -> Trust {
        let silent_s = now_s - std::mem::replace(&mut self.last_answer_s, now_s);
        if now_s - started_s > SILENCE_S
            && silent_s > SILENCE_S
            && (is_overdue || self.is_congested())
            && self.last_in_time_s > self.resumed_s
        {
            self.resumed_s = now_s;
        }
        let took_s = now_s - started_s;
        let are_all_overdue = is_overdue && started_s >= self.resumed_s && self.last_in_time_s < started_s;
        if are_all_overdue && took_s > 2.0 * load.work_s + 1.0 {
            // No queue can explain this, so something that all pages need has become slow.  Fewer slots would not help.
            self.blameless_until_s = now_s + 2.0 * took_s;
            self.limits.0.iter_mut().for_each(Limit::revert_cuts);
        }
        let is_harmless = |class| !self.limits[class].may_cause_delay(load.running[class], load.has_queue[class]);
        let is_light = |class| !load.has_queue[class] || self.limits[class].is_light(now_s, load.running[class]);
        let are_others_in_time =
            !is_voter && self.last_overdue_s < started_s - VOTE_WINDOW_S && self.last_in_time_s > started_s;
        let is_page_slower =
            is_overdue && (are_others_in_time || (CLASSES.into_iter().all(is_harmless) && took_s > load.work_s));
        match () {
            () if is_overdue && started_s < self.resumed_s => Trust::Untrusted,
            () if is_page_slower || self.is_blameless(now_s) => Trust::Full,
            () if CLASSES.into_iter().all(is_light) => Trust::Partial,
            () => Trust::Untrusted,
        }
    }

    pub fn is_blameless(&self, now_s: f64) -> bool {
        now_s < self.blameless_until_s
    }

    pub fn is_calm(&self, now_s: f64) -> bool {
        !self.is_congested() && now_s - self.last_overdue_s > VOTE_WINDOW_S
    }

    pub fn is_congested(&self) -> bool {
        self.overdue_started_s.is_some()
    }

    pub fn note_prompt_answer(&mut self, now_s: f64, mut load: Load, is_quick: bool) {
        if is_quick {
            // It may have waited for the thread of a slow request that has ended meanwhile.
            load.running[Class::Slow] = load.running[Class::Slow].saturating_sub(self.slow_ends - load.slow_ends);
        }
        for class in CLASSES {
            self.limits[class].note_harmless(now_s, load.running[class]);
        }
    }

    pub fn vote_in_time(&mut self, now_s: f64, flow: &FlowKey, started_s: f64) {
        self.last_in_time_s = now_s;
        self.overdue_started_s = self
            .overdue_started_s
            .filter(|overdue_started_s| started_s <= *overdue_started_s);

        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            load_if_overdue: None,
        });
    }

    pub fn vote_overdue(&mut self, now_s: f64, flow: &FlowKey, started_s: f64, load: Load) {
        self.last_overdue_s = now_s;
        self.overdue_started_s = Some(self.overdue_started_s.unwrap_or(started_s).max(started_s));
        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            load_if_overdue: Some(load),
        });
    }

    /// Takes the answer of a request that has voted overdue.
    ///
    /// `slowest_s` is how long a request of the slowest flow takes.
    pub fn note_delay(
        &mut self,
        now_s: f64,
        started_s: f64,
        load: Load,
        delay_s: f64,
        slowest_s: f64,
        may_have_queued: bool,
    ) {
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
        let is_slow_cut = slow.is_cut_to(now_s, slow_load) && load.running[Class::Quick] == 0;
        let class = if may_be_slow_ones || is_slow_cut {
            Class::Slow
        } else {
            Class::Quick
        };

        if self.limits[class].note_delay(started_s, load.total(), delay_s, may_have_queued) {
            self.blameless_until_s = self.blameless_until_s.max(now_s + VOTE_WINDOW_S);
        }
    }

    fn add_vote(&mut self, vote: Vote) {
        if self.votes.len() == MOST_VOTES {
            self.votes.pop_front();
        }
        self.votes.push_back(vote);
    }

    /// Counts the votes, and cuts a limit if they say so.  `has_overdue`: a request that has voted overdue still runs.
    pub fn count_votes(&mut self, now_s: f64, has_overdue: bool) {
        self.votes.retain(|vote| now_s - vote.cast_s < VOTE_WINDOW_S);
        if self.votes.is_empty() && !has_overdue {
            self.overdue_started_s = None;
        }
        if !self.are_most_flows_overdue() || self.is_blameless(now_s) {
            return;
        }
        let overdue: Vec<Load> = self.votes.drain(..).filter_map(|vote| vote.load_if_overdue).collect();
        let overloaded: Vec<(Class, usize, bool)> = CLASSES
            .into_iter()
            .filter_map(|class| self.find_harmful_load(class, &overdue))
            .collect();
        // A class with a queue takes all that it gets, so it is the likelier cause.
        let has_any_queue = overloaded.iter().any(|(_, _, had_queue)| *had_queue);
        let mut totals: Vec<usize> = overdue.iter().map(Load::total).collect();
        totals.sort_unstable();
        for (class, load, _) in overloaded
            .iter()
            .filter(|(_, _, had_queue)| *had_queue == has_any_queue)
        {
            self.limits[*class].cut(now_s, *load, totals[totals.len() / 4]);
        }
    }

    fn are_most_flows_overdue(&self) -> bool {
        if self.votes.iter().filter(|vote| vote.load_if_overdue.is_some()).count() < 2 {
            return false;
        }
        let mut counts: BTreeMap<&FlowKey, (f64, f64)> = BTreeMap::new();
        for vote in &self.votes {
            let (overdue, all) = counts.entry(&vote.flow).or_default();
            *overdue += f64::from(u8::from(vote.load_if_overdue.is_some()));
            *all += 1.0;
        }
        2 * counts
            .values()
            .filter(|(overdue, all)| *overdue >= OVERDUE_SHARE * all)
            .count()
            > counts.len()
    }

    /// Returns the load of this class at which the delays began, and whether it had a queue, if it can be their cause.
    fn find_harmful_load(&self, class: Class, overdue: &[Load]) -> Option<(Class, usize, bool)> {
        let mut loads: Vec<(usize, bool)> = overdue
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
