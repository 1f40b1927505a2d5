//! Learns the application's capacity from the answers that come late.
//!
//! Each request *votes* once: it was answered in its page's usual time, or it is late.  One slow page proves nothing,
//! so the limits are cut only when most pages are late.  And a delay at a load that has done no harm before is a
//! *stall*, such as a failover.  It says nothing about the capacity, so learning pauses until an answer is in time.

use std::collections::{BTreeMap, VecDeque};

use super::flow::FlowKey;
use super::limit::{ByClass, CLASSES, Class, Limit};

const VOTES_COUNT_S: f64 = 2.0;
const MOST_VOTES: usize = 24;
/// A page is late if this share of its requests is.  One full process of a server's two delays only half of them.
const LATE_SHARE: f64 = 0.3;

/// What ran, and what waited, when a request started.
#[derive(Clone, Copy, Default, Debug)]
pub struct Load {
    pub running: ByClass<usize>,
    pub has_queue: ByClass<bool>,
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
    stalled_s: Option<f64>,
}

impl Default for Capacity {
    fn default() -> Self {
        Self {
            limits: ByClass(CLASSES.map(Limit::new)),
            votes: VecDeque::new(),
            doubted_s: None,
            stalled_s: None,
        }
    }
}

impl Capacity {
    pub fn is_stalled(&self) -> bool {
        self.stalled_s.is_some()
    }

    pub fn may_grow(&self) -> bool {
        self.doubted_s.is_none()
    }

    pub fn vote_in_time(&mut self, now_s: f64, flow: &FlowKey, started_s: f64, load: Load) {
        self.doubted_s = self.doubted_s.filter(|doubted_s| started_s <= *doubted_s);
        self.stalled_s = self.stalled_s.filter(|stalled_s| started_s <= *stalled_s);
        for class in CLASSES {
            self.limits[class].note_in_time(now_s, load.running[class]);
        }
        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            late_beside: None,
        });
    }

    pub fn vote_late(&mut self, now_s: f64, flow: &FlowKey, started_s: f64, load: Load) {
        self.doubted_s = Some(self.doubted_s.unwrap_or(started_s).max(started_s));
        self.add_vote(Vote {
            cast_s: now_s,
            flow: flow.clone(),
            late_beside: Some(load),
        });
    }

    /// Takes the answer of a request that has voted late.
    pub fn note_delay(&mut self, now_s: f64, started_s: f64, load: Load, delay_s: f64) {
        for class in CLASSES {
            if self.limits[class].note_delay(now_s, started_s, load.running[class], delay_s) {
                self.stalled_s = Some(now_s);
            }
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
        if !self.are_most_pages_late() {
            return;
        }
        let late: Vec<Load> = self.votes.drain(..).filter_map(|vote| vote.late_beside).collect();
        if self.is_stalled() {
            return;
        }
        let suspects: Vec<(Class, usize, bool)> = CLASSES
            .into_iter()
            .filter_map(|class| self.find_harmful_load(class, &late))
            .collect();
        // A class with a queue takes all that it gets, so it is the likelier cause.
        let has_any_queue = suspects.iter().any(|(_, _, had_queue)| *had_queue);
        for (class, load, _) in suspects.iter().filter(|(_, _, had_queue)| *had_queue == has_any_queue) {
            self.limits[*class].cut(now_s, *load);
        }
        if suspects.is_empty() {
            self.stalled_s = Some(now_s);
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
