//! Chooses the request that starts next, and raises the limit for those that wait.

use super::flow::{Flow, FlowKey};
use super::outage::Outage;
use super::{Id, PATIENCE_S, Run, Scheduler, Verdict};

/// A quick flow may run this many requests beyond its credit, so that a rare page never waits.
const SPARE_CREDIT: f64 = 2.0;
/// The same for all quick flows together.  In an overload, only the light ones get this much.
const SHARED_SPARE_CREDIT: f64 = 12.0;
/// A flow is light if another occupies the application this many times as much.
const LIGHT_FACTOR: f64 = 4.0;
/// One flow may fill the limit.  Others may exceed it by up to a sixth: the more a flow runs, the less it may.
const SLOTS_PER_SPARE: usize = 6;
/// How many slow requests may exceed the limit in a crowd.
const SLOW_IN_CROWD: usize = 4;
/// Long polls begin at such a rate, and floods at a higher one.
const TRICKLE_PER_S: f64 = 2.0;
const QUIET_PER_S: f64 = 3.0;
const FEW_WAITING: usize = 48;

/// What all running requests mean for the next start.
#[derive(Clone, Copy, Default, Debug)]
pub struct Load {
    /// The requests of slow and hanging flows.
    pub slow: usize,
    /// How many of them should end within a moment.  That many extra requests may start, to probe a higher limit.
    pub ending: usize,
    /// The most of them that one flow has.
    largest_slow: usize,
    quick: usize,
    /// The requests that quick flows run beyond their own credit.
    uncovered: usize,
    /// The work of the heaviest quick flow.
    most_work_s: f64,
    outage: Option<Outage>,
    has_lasting_outage: bool,
}

impl Scheduler {
    pub(super) fn dispatch(&mut self, now_s: f64) {
        while self.waiting > 0 && now_s >= self.held_until_s && !self.is_at_upper_bound() {
            let load = self.measure_load(now_s);
            let Some(key) = self.choose_flow(now_s, load) else {
                return;
            };
            self.start(now_s, self.choose_request(now_s, key), load);
        }
    }

    fn is_at_upper_bound(&self) -> bool {
        self.most_running > 0 && self.requests.len() - self.waiting >= self.most_running
    }

    fn is_slow(&self, now_s: f64, flow: &Flow) -> bool {
        !flow.is_quick() || flow.hangs(now_s, self.in_time_started_s)
    }

    pub(super) fn measure_load(&self, now_s: f64) -> Load {
        let may_try_more = self.has_canaries(now_s) && !self.congestion.has_delay() && !self.limit.is_paused(now_s);
        let mut load = Load {
            outage: self.find_outage(now_s),
            has_lasting_outage: self.has_lasting_outage(now_s),
            ..Load::default()
        };
        for (_, flow) in self.active_flows() {
            if self.is_slow(now_s, flow) {
                load.slow += flow.running.len();
                load.largest_slow = load.largest_slow.max(flow.running.len());
                if may_try_more && !(load.has_lasting_outage && flow.has_slowed_down(now_s)) {
                    load.ending += flow.count_ending(now_s);
                }
            } else {
                load.quick += flow.running.len();
                load.uncovered += flow.count_uncovered(now_s);
                load.most_work_s = load.most_work_s.max(flow.work_s());
            }
        }
        load
    }

    /// Of the flows that may start a request, returns the one that occupies the application least.
    fn choose_flow(&self, now_s: f64, load: Load) -> Option<&FlowKey> {
        self.active_flows()
            .filter(|(key, flow)| !flow.waiting.is_empty() && self.may_start(now_s, key, flow, load))
            .min_by_key(|(key, flow)| (flow.is_late(now_s, key), (1000.0 * flow.work_s()) as u64))
            .map(|(key, _)| key)
    }

    fn may_start(&self, now_s: f64, key: &FlowKey, flow: &Flow, load: Load) -> bool {
        let slots = self.limit.slots() + load.ending;
        let is_stuck = flow.stuck_since_s(now_s).is_some();
        if load.outage.is_some_and(|outage| outage.holds_back(now_s, flow)) {
            return false;
        }
        if self.is_slow(now_s, flow) {
            // What a flow still holds from before a cut must not keep the others out.
            let used = load.slow - load.largest_slow.saturating_sub(slots);
            // In a crowd of quick requests, a slow page has a right to its share.
            let is_below_share = flow.work_s() + flow.cost_s() < load.most_work_s && load.slow < slots + SLOW_IN_CROWD;
            return has_slot(flow.running.len(), is_stuck, used, slots)
                || (is_below_share && self.congestion.is_overloaded(now_s));
        }
        // A client that turns heavy takes its requests along.  That must not renew the visitors' spare credit for ever.
        let heavy = self.flows.get(&key.to_heavy()).filter(|_| !key.is_heavy);
        let heavy_excess = heavy.map_or(0, |heavy| heavy.count_uncovered(now_s).saturating_sub(slots));
        let has_credit = (flow.running.len() + heavy_excess + 1) as f64 <= flow.credit(now_s) + SPARE_CREDIT;
        let shared_excess = load.quick as f64 - self.quick_credit.at(now_s);
        if !self.congestion.is_overloaded(now_s) {
            let has_slot = has_slot(flow.count_uncovered(now_s), is_stuck, load.slow + load.uncovered, slots);
            return ((has_credit && !is_stuck) || has_slot) && shared_excess < SHARED_SPARE_CREDIT + slots as f64;
        }
        if LIGHT_FACTOR * (flow.work_s() + flow.cost_s()) < load.most_work_s {
            return shared_excess < SHARED_SPARE_CREDIT;
        }
        has_credit && shared_excess < SPARE_CREDIT
    }

    /// Of the heavy clients, the one with the fewest running requests goes first.  One client's writes keep their order.
    fn choose_request(&self, now_s: f64, key: &FlowKey) -> Id {
        let flow = &self.flows[key];
        let client_of = |id: &Id| self.requests[id].client;
        let running = |id: &&Id| self.clients.get(client_of(id)).running;
        let chosen = match (key.is_heavy, flow.prefers_newest(now_s, key)) {
            (true, true) => flow.waiting.keys().rev().min_by_key(running),
            (true, false) => flow.waiting.keys().min_by_key(running),
            (false, true) => flow.waiting.keys().next_back(),
            (false, false) => flow.waiting.keys().next(),
        };
        let chosen = chosen.expect("the flow has a queue");
        let mut earlier_writes = flow.waiting.keys().take_while(|id| key.is_write() && *id < chosen);
        *earlier_writes
            .find(|id| client_of(id) == client_of(chosen))
            .unwrap_or(chosen)
    }

    fn start(&mut self, now_s: f64, id: Id, load: Load) {
        self.last_id += 1;
        let request = self.requests.get_mut(&id).expect("the request is open");
        request.run = Some(Run {
            start_number: self.last_id,
            started_s: now_s,
            load,
            earlier_work_s: self.throughput.total_s(),
            answered_s: None,
            has_voted: false,
            is_slow_alone: false,
        });
        let flow = self.flows.get_mut(&request.flow).expect("an active flow is kept");
        flow.waiting.remove(&id);
        flow.running.insert(self.last_id, now_s);
        flow.surplus.add(now_s, -1.0);
        self.clients.note_start(request.client);
        self.waiting -= 1;
        self.verdicts.push((id, Verdict::Start));
    }

    /// Ramps up to the safe load.  Probes above it only if no quick page can suffer, or the waiting requests are short
    /// or rare.
    pub(super) fn grow_limit(&mut self, now_s: f64, elapsed_s: f64) {
        let load = self.measure_load(now_s);
        if load.slow + load.uncovered < self.limit.slots() {
            return;
        }
        let is_quiet = self.is_quiet(now_s);
        if self.congestion.suspects_load() || (self.congestion.has_delay() && !is_quiet) || self.is_at_upper_bound() {
            return;
        }
        if self.limit.slots() < self.limit.safe_load() {
            return self.limit.ramp_to_safe(elapsed_s);
        }
        let waiting = || self.active_flows().filter(|(_, flow)| !flow.waiting.is_empty());
        let is_trickle = waiting().map(|(_, flow)| flow.arrivals.per_s(now_s)).sum::<f64>() <= TRICKLE_PER_S;
        let is_unopposed = is_quiet || !self.has_canaries(now_s);
        let deserves_risk = |(key, flow): (&FlowKey, &Flow)| {
            // A GET that does not end may be a long poll, unless that happens on several paths.
            let hangs = (key.is_write() || load.has_lasting_outage) && flow.has_slowed_down(now_s);
            let is_brief = flow.cost_s() < 0.8 * PATIENCE_S && !flow.is_quick();
            (is_unopposed || is_brief || (is_trickle && flow.waited_s(now_s) > PATIENCE_S)) && !hangs
        };
        if waiting().all(deserves_risk) {
            self.limit.probe(now_s, elapsed_s, is_quiet);
        }
    }

    /// Whether few requests wait, the application usually has little to do, and hardly anybody asks for another path.
    fn is_quiet(&self, now_s: f64) -> bool {
        let Some((longest, _)) = self.active_flows().max_by_key(|(_, flow)| flow.waiting.len()) else {
            return true;
        };
        let others = self.flows.iter().filter(|(key, _)| key.path() != longest.path());
        self.waiting <= FEW_WAITING
            && self.throughput.is_usually_low()
            && others.map(|(_, flow)| flow.arrivals.per_s(now_s)).sum::<f64>() <= QUIET_PER_S
    }
}

/// Whether a flow that has `own` of the `used` slots may take another.  One that is stuck gets no spare slot.
fn has_slot(own: usize, is_stuck: bool, used: usize, slots: usize) -> bool {
    used < slots || (!is_stuck && own + SLOTS_PER_SPARE * (used - slots + 1) <= slots)
}
