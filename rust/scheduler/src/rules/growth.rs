//! Raises the limits while requests wait and nothing is overdue.

use super::capacity::Load;
use super::flow::{Flow, FlowKey};
use super::limit::{CLASSES, Class, FIRST_LIMIT};
use super::{PATIENCE_S, RAMP_PER_S, RUNNING_PER_FREE_SLOT, Scheduler};

/// Up to this limit the ramp goes on while hardly anybody else asks, as for the long polls of a quiet site.
const ALONE_LIMIT: f64 = 80.0;
/// A flow is alone if the others get fewer requests a second.
const ALONE_PER_S: f64 = 2.0;
/// In how many of a flow's durations the limit grows by its own size: while the flow's answers are prompt, while they
/// are not, and while it has none.
const PROMPT_DOUBLING: f64 = 2.5;
const DELAYED_DOUBLING: f64 = 6.0;
const UNPROVEN_DOUBLING: f64 = 4.0;
/// How many times its own size the limit grows in one duration, until the capacity has been found.
const HURRIED_DOUBLINGS: f64 = 4.0;

impl Scheduler {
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
        let is_short = flow.has_short_queue();
        let is_flooded = flow.is_flooded(now_s);
        let is_modest = is_short && !is_flooded;
        let boost = if is_modest { 3.0 } else { 1.0 };
        let is_alone = self.is_alone(now_s, flow);
        if !flow.is_unproven() {
            if is_alone && is_unmeasured && flow.is_long_running() && slots < ALONE_LIMIT {
                return RAMP_PER_S;
            }
            let may_hurry = flow.expected_duration_s() <= PATIENCE_S || is_modest;
            if may_hurry && is_unmeasured && flow.class() == Class::Slow && !is_alone {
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
        let ramp_until = if is_alone { ALONE_LIMIT } else { FIRST_LIMIT };
        let is_hanging = flow.is_usually_quick() && now_s - flow.last_in_time_s > PATIENCE_S;
        // Its responses begin at once and then last, as downloads do.
        let is_streaming = !flow.has_no_answer()
            && flow.last_prompt_s >= flow.running.values().next_back().copied().unwrap_or_default();
        match () {
            // A GET that does not end may be a long poll, but a write hangs.
            () if key.is_write() && is_hanging && slots >= FIRST_LIMIT => 0.0,
            () if is_unmeasured && slots < ramp_until => RAMP_PER_S,
            () if is_unmeasured && is_streaming && is_modest => RAMP_PER_S,
            () if is_flooded || !is_watched_enough => 0.0,
            () => boost * slots / (UNPROVEN_DOUBLING * flow.expected_duration_s().max(2.0)),
        }
    }

    /// Whether there is hardly another page that could suffer from this flow, and show it.
    pub(super) fn is_alone(&self, now_s: f64, flow: &Flow) -> bool {
        let has_voters = self
            .quick_voted_s
            .is_some_and(|voted_s| now_s - voted_s < 2.0 * PATIENCE_S)
            || self.capacity.is_congested();
        !has_voters || self.arrivals.per_s(now_s) - flow.arrivals.per_s(now_s) < ALONE_PER_S
    }
}
