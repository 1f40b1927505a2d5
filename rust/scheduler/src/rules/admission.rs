//! Puts each request into a flow, and chooses the one that starts next.

use std::cell::LazyCell;
use std::net::IpAddr;
use std::rc::Rc;

use super::capacity::Load;
use super::flow::{Flow, FlowKey, SLOW_S, Senders};
use super::limit::{ByClass, CLASSES, Class};
use super::{Id, MOST_REMEMBERED, PATIENCE_S, RAMP_PER_S, RUNNING_PER_FREE_SLOT, Request, Run, Scheduler, Verdict};

/// A browser opens up to six connections.
const BUSY_CLIENT_REQUESTS: usize = 6;
/// The flows without any answer yet get this many slots at once, and then `RAMP_PER_S` more each second.
const FIRST_SLOTS: f64 = 4.0;
/// With more, busy clients share a flow, because each decision looks at all flows.
const MOST_ACTIVE_FLOWS: usize = 128;
/// A client with so many open requests is no visitor of a page that has become stuck.
const SUSPECT_CLIENT_REQUESTS: usize = 3;
const BLIND_STEP: usize = 2;
/// The requests of a page that takes longer can't wait for the next end.
const RARE_ENDS_S: f64 = 8.0;
const ASSURED_SLOTS: usize = 8;
/// A quick page is assured of the slots for this much of its work.
const ASSURED_S: f64 = 0.6;
/// A page is light beside one that takes this many times as long.
const LIGHT_FACTOR: f64 = 4.0;

/// What all open requests together mean for the next start.
struct Survey {
    largest_slow_flow: usize,
    /// The slow requests that should end within a moment.
    ending: usize,
    shortest_usual_s: f64,
    is_ramp_used_up: bool,
}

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
            let id = self.find_earlier_write(&key, id).unwrap_or(id);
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
                work_s: load.work_s,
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

    /// Brings a client's waiting writes into the flow of its new one, so that `find_earlier_write` sees them.
    pub(super) fn gather_writes(&mut self, key: &FlowKey, client: IpAddr) {
        if !key.is_write() || !self.open_by_client.contains_key(&client) {
            return;
        }
        let other_keys = [Senders::Visitors, Senders::Costly, Senders::Busy(client)]
            .into_iter()
            .filter(|senders| *senders != key.senders)
            .map(|senders| FlowKey { senders, ..key.clone() });
        let waiting = other_keys
            .filter_map(|other| self.flows.get(&other))
            .flat_map(|flow| flow.waiting.keys().copied());
        for id in waiting
            .filter(|id| self.requests[id].client == client)
            .collect::<Vec<Id>>()
        {
            self.move_request(id, key);
        }
    }

    fn move_request(&mut self, id: Id, key: &FlowKey) {
        let request = self.forget(id).expect("the request is open");
        self.remember(
            id,
            Request {
                flow: key.clone(),
                ..request
            },
        );
    }

    /// One client's writes to a page keep their order.
    fn find_earlier_write(&self, key: &FlowKey, id: Id) -> Option<Id> {
        let client = self.requests[&id].client;
        let earlier = self.flows[key].waiting.range(..id).map(|(earlier, _)| *earlier);
        earlier
            .take_while(|_| key.is_write() && self.open_by_client[&client] > 1)
            .find(|earlier| self.requests[earlier].client == client)
    }

    fn choose_flow_to_start(&self, now_s: f64, load: Load) -> Option<FlowKey> {
        let room = match self.most_running {
            0 => usize::MAX,
            most_running => most_running.saturating_sub(load.total()),
        };
        let rank = |key: &FlowKey, flow: &Flow| {
            (
                flow.is_next_late(now_s, key.senders),
                flow.running.len(),
                (1000.0 * flow.expected_duration_s()) as u64,
            )
        };
        let mut waiting: Vec<(&FlowKey, &Flow)> = self
            .active
            .iter()
            .map(|key| (key, &self.flows[key]))
            .filter(|(_, flow)| !flow.waiting.is_empty())
            .collect();
        waiting.sort_by_cached_key(|(key, flow)| rank(key, flow));
        let survey = LazyCell::new(|| self.survey(now_s));
        let may_start = |key: &FlowKey, flow: &Flow| {
            let running = flow.running.len();
            let has_room = match flow.class() {
                Class::Quick => load.running[Class::Quick] < self.capacity.limits[Class::Quick].get(),
                Class::Slow => self.has_slow_room(now_s, flow, load.running[Class::Slow], room, &survey),
            };
            (has_room && (running == 0 || !self.is_held_back(key, flow, &survey)))
                || running < self.count_assured_slots(now_s, flow)
        };
        waiting
            .into_iter()
            .find(|(key, flow)| room > 0 && may_start(key, flow))
            .map(|(key, _)| key.clone())
    }

    fn survey(&self, now_s: f64) -> Survey {
        let flows = || self.active.iter().map(|key| &self.flows[key]);
        let slow_flows = || flows().filter(|flow| flow.class() == Class::Slow);
        let new_starts_s = || {
            flows()
                .filter(|flow| flow.has_no_answer())
                .flat_map(|flow| flow.running.values())
        };
        let ramp_s = now_s - new_starts_s().copied().fold(now_s, f64::min);
        Survey {
            largest_slow_flow: slow_flows().map(|flow| flow.running.len()).max().unwrap_or_default(),
            ending: slow_flows().map(|flow| flow.count_ending(now_s)).sum(),
            shortest_usual_s: flows().filter_map(Flow::usual_duration_s).fold(f64::INFINITY, f64::min),
            is_ramp_used_up: new_starts_s().count() as f64 >= FIRST_SLOTS + RAMP_PER_S * ramp_s,
        }
    }

    /// `room` is what `entry.app_threads` leaves.
    fn has_slow_room(&self, now_s: f64, flow: &Flow, load: usize, room: usize, survey: &Survey) -> bool {
        let limit = &self.capacity.limits[Class::Slow];
        let running = flow.running.len();
        // What a flow still holds from before a cut must not keep the others out.
        let share = (limit.get() * RUNNING_PER_FREE_SLOT).div_ceil(RUNNING_PER_FREE_SLOT + 1);
        let excess = survey.largest_slow_flow.saturating_sub(share);
        let free = limit.get().saturating_sub(load - excess).min(room);
        let takes_last_thread = running > 0 && room == 1;
        // A higher load than is known to be safe is tried just before requests end.  If the threads run out, visitors
        // then wait only for a moment.  If no end is in sight, the steps are small.
        let is_modest = flow.usual_duration_s() > Some(RARE_ENDS_S)
            && flow.has_short_queue()
            && !flow.is_flooded(now_s)
            && !limit.is_measured(now_s);
        let step = if flow.is_unproven() || is_modest { BLIND_STEP } else { 0 };
        // A server may have only two workers, so an unknown page begins with what is proven.
        let safe_load = if flow.has_no_answer() && (limit.proven_load() as f64) < FIRST_SLOTS {
            limit.proven_load()
        } else {
            limit.safe_load()
        };
        let is_safe = running == 0 || load - survey.ending < safe_load + step || self.is_alone(now_s, flow);
        running < RUNNING_PER_FREE_SLOT * free && is_safe && !takes_last_thread
    }

    /// Whether a flow must do with the requests that it has, although its limit has room.
    fn is_held_back(&self, key: &FlowKey, flow: &Flow, survey: &Survey) -> bool {
        let is_heavy = self.heaviest.as_ref() == Some(key)
            && flow.usual_duration_s() > Some(LIGHT_FACTOR * survey.shortest_usual_s);
        let is_suspect = (flow.is_unproven() || is_heavy) && self.capacity.is_congested();
        is_suspect || (flow.has_no_answer() && survey.is_ramp_used_up)
    }

    /// Returns how many requests a quick page may run whatever the limit.
    ///
    /// A light page must not wait for a slot because of a heavy one.  And with a very low limit, one of a server's
    /// processes would often be idle.
    fn count_assured_slots(&self, now_s: f64, flow: &Flow) -> usize {
        let heaviest_s = self
            .heaviest
            .as_ref()
            .and_then(|key| self.flows.get(key)?.usual_duration_s());
        let is_light = flow
            .usual_duration_s()
            .is_some_and(|usual_s| Some(LIGHT_FACTOR * usual_s) < heaviest_s);
        match () {
            () if flow.is_usually_quick() && is_light => ASSURED_SLOTS,
            () if flow.class() == Class::Quick => ASSURED_SLOTS.min((ASSURED_S * flow.ends.per_s(now_s)) as usize),
            () => 0,
        }
    }

    pub(super) fn choose_flow(&mut self, page: Rc<str>, client: IpAddr) -> FlowKey {
        let is_busy = self.open_by_client.get(&client) >= Some(&BUSY_CLIENT_REQUESTS);
        let senders = match () {
            () if is_busy && self.active.len() < MOST_ACTIVE_FLOWS => Senders::Busy(client),
            () if is_busy => Senders::Costly,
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

    /// If a quick page has become slow and holds the most slots, moves its busier clients to a flow of their own.
    pub(super) fn set_suspects_apart(&mut self, now_s: f64) {
        let Some(key) = self
            .heaviest
            .clone()
            .filter(|key| key.senders == Senders::Visitors && !key.is_write())
        else {
            return;
        };
        // In a crowd or a stall, other pages wait too.
        let is_only_queue = self.flows[&key].waiting.len() * 10 >= self.waiting * 9;
        if !self.flows[&key].has_slowed_down()
            || !is_only_queue
            || !self.outweighs_others(now_s, &key)
            || self.capacity.is_congested()
        {
            return;
        }
        let is_suspect =
            |request: &Request| request.flow == key && self.open_by_client[&request.client] >= SUSPECT_CLIENT_REQUESTS;
        let suspects = self.requests.iter().filter(|(_, request)| is_suspect(request));
        let apart = FlowKey {
            senders: Senders::Costly,
            ..key.clone()
        };
        for id in suspects.map(|(id, _)| *id).collect::<Vec<Id>>() {
            self.remember_costly(self.requests[&id].client, &key);
            self.move_request(id, &apart);
        }
    }

    /// Whether this flow holds the most slots, and far longer than another page that was just answered.
    pub(super) fn outweighs_others(&self, now_s: f64, key: &FlowKey) -> bool {
        let is_lighter = |(answered_s, usual_s): (f64, f64)| {
            now_s - answered_s < PATIENCE_S
                && 2.0 * LIGHT_FACTOR * usual_s.max(0.02) < self.flows[key].expected_duration_s()
        };
        self.heaviest.as_ref() == Some(key) && self.lightest_answer.is_some_and(is_lighter)
    }

    fn remember_costly(&mut self, client: IpAddr, key: &FlowKey) {
        if self.costly.len() >= MOST_REMEMBERED {
            self.costly.clear();
        }
        self.costly.insert((client, key.page.clone()));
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
            self.remember_costly(client, key);
        } else if !is_long && took_s < SLOW_S && !self.costly.is_empty() {
            self.costly.remove(&(client, key.page.clone()));
        }
    }

    pub(super) fn measure_load(&self) -> Load {
        let mut load = Load::default();
        for flow in self.active.iter().map(|key| &self.flows[key]) {
            load.running[flow.class()] += flow.running.len();
            if !flow.running.is_empty() {
                load.work_s += flow.running.len() as f64 * flow.usual_duration_s().unwrap_or(f64::INFINITY);
            }
            load.has_queue[flow.class()] |= !flow.waiting.is_empty();
        }
        load
    }
}
