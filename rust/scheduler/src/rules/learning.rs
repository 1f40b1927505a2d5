//! Turns answers and overdue requests into votes, and raises the limits while requests wait.

use super::capacity::Load;
use super::flow::{Flow, FlowKey};
use super::limit::{ByClass, CLASSES, Class, FIRST_LIMIT};
use super::tally::Share;
use super::usual_time::{Trust, UsualTime};
use super::{Id, PATIENCE_S, RAMP_PER_S, RUNNING_PER_FREE_SLOT, Request, Run, Scheduler, Verdict};

/// Up to this limit the ramp goes on while hardly anybody else asks, as for the long polls of a quiet site.
const QUIET_LIMIT: f64 = 80.0;

const QUIET_PER_S: f64 = 2.0;
/// In how many of a flow's durations the limit grows by its own size: while the flow's answers are prompt, while they
/// are not, and while it has none.
const PROMPT_DOUBLING: f64 = 2.5;
const DELAYED_DOUBLING: f64 = 6.0;
const UNPROVEN_DOUBLING: f64 = 4.0;
/// How many times its own size the limit grows in one duration, until the capacity has been found.
const HURRIED_DOUBLINGS: f64 = 4.0;
/// A site is quiet if it gives fewer timely answers a second.
const QUIET_ANSWERS_PER_S: f64 = 1.0;
/// On a quiet site, a flow with more running requests is taken for long polls or a slow page.
const MOST_OF_A_VICTIM: usize = 2;

impl Scheduler {
    /// The application has begun its response.
    pub fn answer(&mut self, now_s: f64, id: Id) {
        let Some(Request {
            flow: key,
            client,
            run: Some(run),
            ..
        }) = self.requests.get_mut(&id)
        else {
            return;
        };
        run.answered_s = Some(now_s);
        let (key, client, run) = (key.clone(), *client, *run);
        let took_s = now_s - run.started_s;
        let usual = &self.flows[&key].usual;
        let delay_s = took_s - usual.mean_s().unwrap_or(took_s);
        let is_overdue = usual.overdue_after_s().map(|overdue_after_s| took_s > overdue_after_s);
        let is_prompt = usual.is_prompt(took_s);
        let may_vote = self.may_vote(now_s, &key);
        if is_prompt && may_vote {
            self.capacity
                .note_prompt_answer(now_s, run.load, self.flows[&key].is_usually_quick());
        }
        if let Some(is_overdue) = is_overdue.filter(|_| may_vote && !run.has_voted_overdue) {
            self.vote(now_s, &key, run, is_overdue);
        }
        if is_overdue == Some(true) && (may_vote || run.has_voted_overdue) {
            let slow_flows = self
                .active
                .iter()
                .map(|key| &self.flows[key])
                .filter(|flow| !flow.is_usually_quick());
            let slowest_s = slow_flows
                .map(|flow| flow.usual_duration_s().unwrap_or(f64::INFINITY))
                .fold(0.0, f64::max);
            self.capacity
                .note_delay(now_s, run.started_s, run.load, delay_s, slowest_s);
        }
        self.note_cost(&key, client, run, took_s);
        let trust = self.capacity.weigh_answer(
            now_s,
            run.started_s,
            run.load,
            is_overdue == Some(true),
            may_vote || run.has_voted_overdue,
        );
        if took_s <= PATIENCE_S {
            self.timely_answers.add(now_s, 1.0);
        }
        let is_blameless = self.capacity.is_blameless(now_s);
        let is_small_load = run.load.total() <= FIRST_LIMIT as usize;
        let trust = match () {
            () if self.is_quiet(now_s) && self.is_slow_by_itself(now_s, &key) => Trust::Full,
            // The shortest requests end first, so a new page must take the longer ones too.
            () if trust == Trust::Untrusted
                && is_small_load
                && self.flows[&key].usual.is_rough()
                && took_s <= PATIENCE_S =>
            {
                Trust::Partial
            }
            () => trust,
        };
        let flow = self.flow_mut(&key);
        if trust == Trust::Full && is_overdue == Some(true) && took_s > PATIENCE_S && is_blameless {
            flow.usual = UsualTime::default();
        }
        flow.usual.learn(now_s, took_s, trust);
        if is_prompt {
            flow.last_prompt_s = now_s;
        }
        if is_overdue != Some(true) {
            flow.in_time_started_s = flow.in_time_started_s.max(run.started_s);
            flow.last_in_time_s = now_s;
        }
    }

    /// Returns the running requests that may be to blame if the next one is overdue.
    ///
    /// While requests are overdue, a quick page that is stuck is a victim, and does not add to the slow ones.
    pub(super) fn count_running_without_victims(&self, load: Load) -> ByClass<usize> {
        let mut running = load.running;
        if !self.capacity.is_congested() {
            return running;
        }
        for flow in self.active.iter().map(|key| &self.flows[key]) {
            if flow.class() == Class::Slow && flow.is_usually_quick() && !flow.has_no_answer() {
                running[Class::Slow] -= flow.running.len();
            }
        }
        running
    }

    /// On a quiet site, too few requests show whether there is an overload, and few would suffer from one.  So in doubt,
    /// the scheduler lets requests run.
    pub(super) fn is_quiet(&self, now_s: f64) -> bool {
        self.timely_answers.per_s(now_s) < QUIET_ANSWERS_PER_S
    }

    /// Whether its requests may take long for no fault of the load.
    fn is_slow_by_itself(&self, now_s: f64, key: &FlowKey) -> bool {
        let flow = &self.flows[key];
        flow.is_long_running() || (self.is_quiet(now_s) && flow.running.len() > MOST_OF_A_VICTIM)
    }

    /// Whether there is hardly another page that could suffer from this flow, and show it.
    pub(super) fn is_alone(&self, now_s: f64, flow: &Flow) -> bool {
        let has_voters = self
            .quick_voted_s
            .is_some_and(|voted_s| now_s - voted_s < 2.0 * PATIENCE_S)
            || self.capacity.is_congested();
        !has_voters || self.arrivals.per_s(now_s) - flow.arrivals.per_s(now_s) < QUIET_PER_S
    }

    fn may_vote(&self, now_s: f64, key: &FlowKey) -> bool {
        let is_alone = self.others_voted_s.is_none_or(|voted_s| now_s - voted_s > PATIENCE_S);
        (is_alone || self.heaviest.as_ref() != Some(key)) && !self.is_slow_by_itself(now_s, key)
    }

    fn vote(&mut self, now_s: f64, key: &FlowKey, run: Run, is_overdue: bool) {
        if self.heaviest.as_ref() != Some(key) {
            self.others_voted_s = Some(now_s);
        }
        if self.flows[key].is_usually_quick() {
            self.quick_voted_s = Some(now_s);
        }
        if is_overdue {
            self.capacity.vote_overdue(now_s, key, run.started_s, run.load);
        } else {
            self.capacity.vote_in_time(now_s, key, run.started_s);
        }
    }

    /// Lets overdue requests vote, and counts and refuses the delayed ones.  Returns whether such a voter still runs.
    pub(super) fn check_open_requests(&mut self, now_s: f64, elapsed_s: f64) -> bool {
        let mut has_overdue = false;
        for id in self.requests.keys().copied().collect::<Vec<Id>>() {
            let request = &self.requests[&id];
            let key = request.flow.clone();
            let open = Share {
                running_s: elapsed_s,
                ..Share::default()
            };
            if request.run.is_some() {
                self.tally.current(now_s).add(&key.page, request.client, open);
            }
            let (run, is_expired) = (request.run, now_s >= request.deadline_s);
            if !request.is_late && self.measure_delay_s(now_s, request) > PATIENCE_S {
                self.request_mut(id).is_late = true;
                self.tally.current(now_s).late += 1;
                self.count_as_hurt(now_s, id);
            }
            match run {
                None if is_expired => {
                    let hangs = self.flows[&key].has_slowed_down() && !self.capacity.is_congested();
                    self.refuse(now_s, id, if hangs { Verdict::TimeOut } else { Verdict::Refuse });
                }
                Some(run)
                    if run.answered_s.is_none()
                        && self.heaviest.as_ref() != Some(&key)
                        && !self.is_slow_by_itself(now_s, &key) =>
                {
                    let overdue_after_s = self.flows[&key].usual.overdue_after_s().unwrap_or(f64::INFINITY);
                    let is_overdue = now_s - run.started_s > overdue_after_s;
                    has_overdue |= is_overdue;
                    if is_overdue && !run.has_voted_overdue {
                        self.request_mut(id).run = Some(Run {
                            has_voted_overdue: true,
                            ..run
                        });
                        self.vote(now_s, &key, run, true);
                    }
                }
                _ => {}
            }
        }
        has_overdue
    }

    /// Raises each limit that is used up, at the pace of the flow that may grow fastest.
    pub(super) fn grow_limits(&mut self, now_s: f64, elapsed_s: f64, load: Load) {
        if self.capacity.is_congested() {
            return;
        }
        for class in CLASSES {
            let limit = &self.capacity.limits[class];
            let running = load.running[class];
            let flows = self.active.iter().map(|key| (key, &self.flows[key]));
            let waiting = flows.filter(|(_, flow)| flow.class() == class && !flow.waiting.is_empty());
            let pace = waiting
                .map(|(key, flow)| self.choose_pace(now_s, key, flow, running))
                .max_by(f64::total_cmp);
            // One more request would exceed one flow's share of the limit.
            let is_nearly_full = (running + 1) * (RUNNING_PER_FREE_SLOT + 1) > limit.get() * RUNNING_PER_FREE_SLOT;
            if let Some(slots_per_s) = pace.filter(|_| is_nearly_full) {
                self.capacity.limits[class].grow(now_s, running, slots_per_s * elapsed_s);
            }
        }
    }

    /// Returns by how many slots a second the limit grows for this flow.
    ///
    /// The slower its requests, the slower the growth.  That spreads their starts and so their ends.  If the limit then
    /// overshoots the threads, one is soon free.
    fn choose_pace(&self, now_s: f64, key: &FlowKey, flow: &Flow, running: usize) -> f64 {
        let limit = &self.capacity.limits[flow.class()];
        let slots = limit.get() as f64;
        let is_unmeasured = !limit.is_measured(now_s);
        if is_unmeasured && flow.class() == Class::Slow && running < limit.safe_peak() {
            return slots.max(RAMP_PER_S);
        }
        // A short queue can be served with little risk.  A flood could not be served anyway.
        let is_short = 2 * flow.waiting.len() <= 3 * flow.running.len();
        let is_flooded = flow.has_growing_queue(now_s) && now_s - flow.last_arrival_s < 1.0;
        let boost = if is_short && !is_flooded { 3.0 } else { 1.0 };
        if !flow.is_unproven() {
            let may_hurry = flow.expected_duration_s() <= PATIENCE_S || (is_short && !is_flooded);
            if may_hurry && is_unmeasured && flow.class() == Class::Slow && !self.is_alone(now_s, flow) {
                // `has_slow_room` keeps this safe.
                return HURRIED_DOUBLINGS * slots / flow.expected_duration_s().max(1.0);
            }
            let duration_s = flow.expected_duration_s().max(0.1);
            let durations_to_double = if now_s - flow.last_prompt_s < duration_s {
                PROMPT_DOUBLING / boost
            } else {
                DELAYED_DOUBLING
            };
            return (slots / (durations_to_double * duration_s)).min(boost * flow.ends.per_s(now_s));
        }
        // It takes a second to see whether a queue grows.  With a long queue, the first answers may soon tell more.
        let is_watched_enough = flow.waited_s(now_s) >= 1.0 && (is_short || flow.expected_duration_s() >= 5.0);
        let ramp_until = if self.is_alone(now_s, flow) {
            QUIET_LIMIT
        } else {
            FIRST_LIMIT
        };
        match () {
            // A GET that does not end may be a long poll, but a write hangs.
            () if key.is_write() && slots >= FIRST_LIMIT => 0.0,
            () if is_unmeasured && slots < ramp_until => RAMP_PER_S,
            () if is_flooded || !is_watched_enough => 0.0,
            () => boost * slots / (UNPROVEN_DOUBLING * flow.expected_duration_s().max(2.0)),
        }
    }
}
