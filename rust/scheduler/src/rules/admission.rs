//! Puts each request into a flow, and chooses the one that starts next.

use std::net::IpAddr;
use std::rc::Rc;

use super::capacity::Load;
use super::flow::{Flow, FlowKey, Senders};
use super::limit::{ByClass, CLASSES, Class};
use super::{MOST_REMEMBERED, RAMP_PER_S, RUNNING_PER_FREE_SLOT, Run, Scheduler, Verdict};

/// A browser opens up to six connections.
const BUSY_CLIENT_REQUESTS: usize = 6;
/// The flows without any answer yet get this many slots at once, and then `RAMP_PER_S` more each second.
const FIRST_SLOTS: f64 = 4.0;

impl Scheduler {
    pub(super) fn dispatch(&mut self, now_s: f64) {
        while self.waiting > 0 && now_s >= self.held_until_s {
            let load = self.measure_load();
            let Some(key) = self.choose_flow_to_start(now_s, load) else {
                return;
            };
            let Some(id) = self.flows[&key].choose_next(now_s, key.senders) else {
                return;
            };
            self.last_id += 1;
            let start_number = self.last_id;
            let running = self.count_running_without_victims(load);
            let flow = self.flow_mut(&key);
            flow.waiting.remove(&id);
            flow.running.insert(start_number, now_s);
            flow.surplus.add(now_s, -1.0);
            self.waiting -= 1;
            let has_queue = ByClass(CLASSES.map(|class| self.capacity.limits[class].has_had_queue(now_s)));
            let load = Load {
                running,
                has_queue,
                slow_ends: self.capacity.slow_ends,
            };
            let run = Run {
                start_number,
                started_s: now_s,
                load,
                answered_s: None,
                has_voted_overdue: false,
            };
            self.requests.get_mut(&id).expect("a waiting request is known").run = Some(run);
            self.verdicts.push((id, Verdict::Start));
        }
    }

    fn choose_flow_to_start(&self, now_s: f64, load: Load) -> Option<FlowKey> {
        let flows = || self.active.iter().map(|key| (key, &self.flows[key]));
        let mut room = usize::MAX;
        if self.most_running > 0 {
            room = self.most_running.saturating_sub(load.running.0.iter().sum());
        }
        let slow_limit = self.capacity.limits[Class::Slow].get();
        let slow_flows = flows().filter(|(_, flow)| flow.class() == Class::Slow);
        let largest_flow = slow_flows.map(|(_, flow)| flow.running.len()).max().unwrap_or_default();
        // What a flow still holds from before a cut must not keep the others out.
        let excess =
            largest_flow.saturating_sub((slow_limit * RUNNING_PER_FREE_SLOT).div_ceil(RUNNING_PER_FREE_SLOT + 1));
        let new_starts_s = || {
            flows()
                .filter(|(_, flow)| flow.has_no_answer())
                .flat_map(|(_, flow)| flow.running.values())
        };
        let ramp_s = now_s - new_starts_s().copied().fold(now_s, f64::min);
        let is_ramp_used_up = new_starts_s().count() as f64 >= FIRST_SLOTS + RAMP_PER_S * ramp_s;
        let may_start = |flow: &Flow| {
            let running = flow.running.len();
            if running > 0 && flow.has_no_answer() && is_ramp_used_up {
                return false;
            }
            if flow.class() == Class::Quick {
                return room > 0 && load.running[Class::Quick] < self.capacity.limits[Class::Quick].get();
            }
            let free = slow_limit.saturating_sub(load.running[Class::Slow] - excess).min(room);

            let is_suspect = running > 0 && flow.is_unproven() && self.capacity.is_congested();
            running < RUNNING_PER_FREE_SLOT * free && !is_suspect
        };
        let rank = |flow: &Flow| (flow.running.len(), (1000.0 * flow.expected_duration_s()) as u64);
        let ready = flows().filter(|(_, flow)| !flow.waiting.is_empty() && may_start(flow));
        ready.min_by_key(|(_, flow)| rank(flow)).map(|(key, _)| key.clone())
    }

    pub(super) fn choose_flow(&mut self, page: Rc<str>, client: IpAddr) -> FlowKey {
        let senders = match () {
            () if self.open_by_client.get(&client) >= Some(&BUSY_CLIENT_REQUESTS) => Senders::Busy(client),
            () if self.costly.contains(&(client, page.clone())) => Senders::Costly,
            () => Senders::Visitors,
        };
        let key = FlowKey { page, senders };
        if !self.flows.contains_key(&key) {
            let visitors = self.flows.get(&FlowKey {
                senders: Senders::Visitors,
                ..key.clone()
            });
            let flow = visitors
                .filter(|_| senders != Senders::Costly)
                .map_or_default(Flow::branch);
            self.flows.insert(key.clone(), flow);
        }
        key
    }

    /// A request is costly if it took long while the page's other visitors were answered in time.
    pub(super) fn note_cost(&mut self, key: &FlowKey, client: IpAddr, run: Run, took_s: f64) {
        let Some(visitors) = self.flows.get(&FlowKey {
            senders: Senders::Visitors,
            ..key.clone()
        }) else {
            return;
        };
        let is_long = visitors
            .usual
            .overdue_after_s()
            .is_some_and(|overdue_after_s| took_s > 3.0 * overdue_after_s);
        if is_long && visitors.in_time_started_s > run.started_s {
            if self.costly.len() >= MOST_REMEMBERED {
                self.costly.clear();
            }
            self.costly.insert((client, key.page.clone()));
        } else if !is_long && !self.costly.is_empty() {
            self.costly.remove(&(client, key.page.clone()));
        }
    }

    pub(super) fn measure_load(&self) -> Load {
        let mut load = Load::default();
        for flow in self.active.iter().map(|key| &self.flows[key]) {
            load.running[flow.class()] += flow.running.len();
            load.has_queue[flow.class()] |= !flow.waiting.is_empty();
        }
        load
    }
}
