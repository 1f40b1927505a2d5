//! Decides which request starts when.  Pure: each call gets the time, in seconds since the scheduler's start.
//!
//! 1. A request joins a *flow* (`flow.rs`): that of its page (`pages.rs`), or one apart for a busy or costly client.
//! 2. It starts if the limit of its flow's class has room (`limit.rs`).  A slow flow never gets the last slots.
//! 3. Of the flows that wait, the one with the fewest running requests goes first.
//! 4. A request holds its slot until its response has ended.
//! 5. The limits follow the answers (`capacity.rs`), which are compared with their flow's `usual_time.rs`.
//!
//! `tests/simulation.rs` runs these rules against generated sites.

mod capacity;
mod flow;
mod limit;
mod pages;
mod tally;
mod usual_time;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

use capacity::{Capacity, Load};
use flow::{FadingSum, Flow, FlowKey, Senders};
use limit::{CLASSES, Class, FIRST_LIMIT};
use pages::PageNames;
pub use tally::Report;
use tally::{Share, Tally};
use usual_time::Trust;

pub type Id = u64;

/// How often `tick` must be called while a request is open.
pub const TICK_S: f64 = 0.05;
pub const MOST_WAITING: usize = 2048;
pub const LONGEST_HOLD_S: f64 = 15.0;
/// A visitor who is delayed for longer is hurt.
const PATIENCE_S: f64 = 2.0;
/// A browser opens up to six connections.
const BUSY_CLIENT_REQUESTS: usize = 6;
/// A slow flow may start a request while it holds fewer than this many times the free slots.  Alone, it gets 4/5.
const HELD_PER_FREE: usize = 4;
/// An unproven flow gets this many slots at once, and then so many more each second.  Answers that become late
/// meanwhile stop it before it has taken many more threads than there are.
const FIRST_SLOTS: f64 = 4.0;
const RAMP_PER_S: f64 = 10.0;
/// Up to this limit the ramp goes on while hardly anybody else asks, as for the long polls of a quiet site.
const QUIET_LIMIT: f64 = 80.0;
const QUIET_PER_S: f64 = 2.0;
const MOST_REMEMBERED: usize = 4096;
const SWEEP_EVERY_S: f64 = 60.0;

pub struct Arrival<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub client: IpAddr,
    /// It is refused after this wait.
    pub longest_wait_s: f64,
    /// The user's bound on all running requests, or 0.
    pub most_running: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Start,
    /// It has not run, and is forgotten.
    Refuse,
}

#[derive(Clone, Copy)]
struct Run {
    place: u64,
    started_s: f64,
    load: Load,
    answered_s: Option<f64>,
    has_voted_late: bool,
}

struct Request {
    flow: FlowKey,
    client: IpAddr,
    arrived_s: f64,
    refused_s: f64,
    run: Option<Run>,
    is_late: bool,
    is_hurt: bool,
}

#[derive(Default)]
pub struct Scheduler {
    requests: BTreeMap<Id, Request>,
    flows: BTreeMap<FlowKey, Flow>,
    /// The flows that have an open request.
    active: BTreeSet<FlowKey>,
    open_by_client: HashMap<IpAddr, usize>,
    costly: HashSet<(IpAddr, Rc<str>)>,
    pages: PageNames,
    capacity: Capacity,
    tally: Tally,
    verdicts: Vec<(Id, Verdict)>,
    arrivals: FadingSum,
    /// The flow that holds the most slots for longest.  It may only be slow itself, so it votes only while it is alone.
    heaviest: Option<FlowKey>,
    others_voted_s: Option<f64>,
    last_id: Id,
    waiting: usize,
    most_running: usize,
    held_until_s: f64,
    ticked_s: f64,
    swept_s: f64,
}

impl Scheduler {
    pub fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the verdicts since the last call.  Each request gets one, unless it leaves before.
    pub fn take_verdicts(&mut self) -> Vec<(Id, Verdict)> {
        std::mem::take(&mut self.verdicts)
    }

    pub fn arrive(&mut self, now_s: f64, arrival: &Arrival) -> Id {
        if now_s - self.swept_s > SWEEP_EVERY_S || self.flows.len() > 2 * MOST_REMEMBERED + self.active.len() {
            self.sweep(now_s);
        }
        if self.is_idle() {
            self.ticked_s = now_s;
        }
        self.most_running = arrival.most_running;
        self.last_id += 1;
        let id = self.last_id;
        let client = name_client(arrival.client);
        let page = self
            .pages
            .name(now_s, arrival.method, arrival.path, arrival.query)
            .into();
        let key = self.choose_flow(page, client);
        let flow = self.flow_mut(&key);
        flow.waiting.insert(id, now_s);
        flow.arrivals.add(now_s, 1.0);
        flow.surplus.add(now_s, 1.0);
        flow.used_s = now_s;
        self.waiting += 1;
        self.arrivals.add(now_s, 1.0);
        *self.open_by_client.entry(client).or_default() += 1;
        self.tally.current(now_s).add(
            &key.page,
            client,
            Share {
                requests: 1,
                ..Share::default()
            },
        );
        self.active.insert(key.clone());
        let refused_s = now_s + arrival.longest_wait_s;
        let request = Request {
            flow: key,
            client,
            arrived_s: now_s,
            refused_s,
            run: None,
            is_late: false,
            is_hurt: false,
        };
        self.requests.insert(id, request);
        self.dispatch(now_s);
        if self.waiting > MOST_WAITING {
            let longest = self
                .active
                .iter()
                .map(|key| &self.flows[key].waiting)
                .max_by_key(|waiting| waiting.len());
            if let Some((oldest, _)) = longest.and_then(BTreeMap::first_key_value) {
                self.refuse(now_s, *oldest);
            }
        }
        id
    }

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
        let is_late = usual.late_after_s().map(|late_after_s| took_s > late_after_s);
        let may_vote = self.may_vote(now_s, &key);
        if let Some(is_late) = is_late.filter(|_| may_vote && !run.has_voted_late) {
            self.vote(now_s, &key, run, is_late);
        }
        if is_late == Some(true) && (may_vote || run.has_voted_late) {
            self.capacity.note_delay(now_s, run.started_s, run.load, delay_s);
        }
        self.note_cost(&key, client, run, took_s);
        let trust = match () {
            () if self.capacity.is_stalled() || (!may_vote && self.capacity.may_grow()) => Trust::Full,
            () if run.load.has_queue.0 == [false; 2] && self.waiting == 0 => Trust::Some,
            () => Trust::None,
        };
        let flow = self.flow_mut(&key);
        flow.usual.learn(now_s, took_s, trust);
        if is_late != Some(true) {
            flow.in_time = (flow.in_time.0.max(run.started_s), now_s);
        }
    }

    /// The client has left.  A waiting request is forgotten.  A running one keeps its slot until `end`.
    pub fn leave(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.requests.get(&id) else { return };
        let is_waiting = request.run.is_none();
        if self.measure_delay_s(now_s, request) > PATIENCE_S / 2.0 {
            self.tally.current(now_s).abandoned += 1;
            self.count_as_hurt(now_s, id);
        }
        if is_waiting {
            self.forget(id);
        }
    }

    /// Returns how much longer a running request would usually take.
    pub fn expect_rest_s(&self, now_s: f64, id: Id) -> f64 {
        let Some(Request {
            flow, run: Some(run), ..
        }) = self.requests.get(&id)
        else {
            return 0.0;
        };
        (run.started_s + self.flows[flow].usual.mean_s().unwrap_or_default() - now_s).max(0.0)
    }

    /// The request is over, however it has ended.
    pub fn end(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.forget(id) else { return };
        if let Some(answered_s) = request.run.and_then(|run| run.answered_s) {
            let flow = self.flow_mut(&request.flow);
            flow.body_s += (now_s - answered_s - flow.body_s) / 8.0;
            self.tally.current(now_s).answers_beside_queue += u64::from(self.waiting > 0);
        }
        self.dispatch(now_s);
    }

    /// Starts no request for this long.  0 ends a hold.
    pub fn hold(&mut self, now_s: f64, duration_s: f64) {
        self.held_until_s = now_s + duration_s.min(LONGEST_HOLD_S);
        self.dispatch(now_s);
    }

    pub fn tick(&mut self, now_s: f64) {
        let elapsed_s = now_s - std::mem::replace(&mut self.ticked_s, now_s);
        for key in &self.active {
            self.flows
                .get_mut(key)
                .expect("an active flow is kept")
                .look_at_running(now_s);
        }
        let weights = self.active.iter().map(|key| (key, self.flows[key].weight()));
        self.heaviest = weights
            .max_by(|left, right| left.1.total_cmp(&right.1))
            .map(|(key, _)| key.clone());
        let is_overdue = self.look_at_requests(now_s, elapsed_s);
        self.capacity.count_votes(now_s, is_overdue);
        let load = self.measure_load();
        for class in CLASSES {
            self.capacity.limits[class].note_load(now_s, load.running[class], load.has_queue[class]);
        }
        if now_s >= self.held_until_s && self.waiting > 0 {
            self.tally.current(now_s).queued_s += elapsed_s;
            self.grow_limits(now_s, elapsed_s.min(2.0 * TICK_S), load);
        }
        self.dispatch(now_s);
    }

    pub fn report(&self, now_s: f64) -> Report {
        let load = self.measure_load();
        let in_use = |class: Class| {
            let limit = &self.capacity.limits[class];
            if load.has_queue[class] || limit.is_measured(now_s) {
                limit.get()
            } else {
                load.running[class]
            }
        };
        let mut limit = CLASSES
            .into_iter()
            .map(in_use)
            .sum::<usize>()
            .max(self.capacity.limits[Class::Slow].get().min(1));
        if self.most_running > 0 {
            limit = limit.min(self.most_running);
        }
        Report {
            limit,
            running: self.requests.len() - self.waiting,
            waiting: self.waiting,
            ..self.tally.report(now_s)
        }
    }

    // Which request starts

    fn dispatch(&mut self, now_s: f64) {
        while self.waiting > 0 && now_s >= self.held_until_s {
            let mut load = self.measure_load();
            let Some(key) = self.choose_flow_to_start(now_s, load) else {
                return;
            };
            let Some(id) = self.flows[&key].choose_next(now_s, key.senders) else {
                return;
            };
            self.last_id += 1;
            let place = self.last_id;
            let flow = self.flow_mut(&key);
            flow.waiting.remove(&id);
            flow.running.insert(place, now_s);
            flow.surplus.add(now_s, -1.0);
            self.waiting -= 1;
            load.has_queue = self.measure_load().has_queue;
            let run = Run {
                place,
                started_s: now_s,
                load,
                answered_s: None,
                has_voted_late: false,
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
        let most_held = slow_flows.map(|(_, flow)| flow.running.len()).max().unwrap_or_default();
        // What a flow still holds from before a cut must not keep the others out.
        let excess = most_held.saturating_sub((slow_limit * HELD_PER_FREE).div_ceil(HELD_PER_FREE + 1));
        let may_start = |flow: &Flow| {
            let held = flow.running.len();
            if flow.class() == Class::Quick {
                return room > 0 && load.running[Class::Quick] < self.capacity.limits[Class::Quick].get();
            }
            let free = slow_limit.saturating_sub(load.running[Class::Slow] - excess).min(room);
            let oldest_s = flow.running.values().next().map_or(0.0, |started_s| now_s - started_s);
            let is_ramping = flow.usual.mean_s().is_none() && held as f64 >= FIRST_SLOTS + RAMP_PER_S * oldest_s;
            let is_doubted = held > 0 && flow.is_unproven() && !self.capacity.may_grow() && !self.capacity.is_stalled();
            held < HELD_PER_FREE * free && !is_ramping && !is_doubted
        };
        let rank = |flow: &Flow| (flow.running.len(), (1000.0 * flow.expected_duration_s()) as u64);
        let ready = flows().filter(|(_, flow)| !flow.waiting.is_empty() && may_start(flow));
        ready.min_by_key(|(_, flow)| rank(flow)).map(|(key, _)| key.clone())
    }

    fn choose_flow(&mut self, page: Rc<str>, client: IpAddr) -> FlowKey {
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
                .map(Flow::branch)
                .unwrap_or_default();
            self.flows.insert(key.clone(), flow);
        }
        key
    }

    /// A request is costly if it took long while the page's other visitors were answered in time.
    fn note_cost(&mut self, key: &FlowKey, client: IpAddr, run: Run, took_s: f64) {
        let Some(visitors) = self.flows.get(&FlowKey {
            senders: Senders::Visitors,
            ..key.clone()
        }) else {
            return;
        };
        let is_long = visitors
            .usual
            .late_after_s()
            .is_some_and(|late_after_s| took_s > 3.0 * late_after_s);
        if is_long && visitors.in_time.0 > run.started_s {
            if self.costly.len() >= MOST_REMEMBERED {
                self.costly.clear();
            }
            self.costly.insert((client, key.page.clone()));
        } else if !is_long && !self.costly.is_empty() {
            self.costly.remove(&(client, key.page.clone()));
        }
    }

    fn measure_load(&self) -> Load {
        let mut load = Load::default();
        for flow in self.active.iter().map(|key| &self.flows[key]) {
            load.running[flow.class()] += flow.running.len();
            load.has_queue[flow.class()] |= !flow.waiting.is_empty();
        }
        load
    }

    // What is learnt

    fn may_vote(&self, now_s: f64, key: &FlowKey) -> bool {
        self.heaviest.as_ref() != Some(key) || self.others_voted_s.is_none_or(|voted_s| now_s - voted_s > PATIENCE_S)
    }

    fn vote(&mut self, now_s: f64, key: &FlowKey, run: Run, is_late: bool) {
        if self.heaviest.as_ref() != Some(key) {
            self.others_voted_s = Some(now_s);
        }
        if is_late {
            self.capacity.vote_late(now_s, key, run.started_s, run.load);
        } else {
            self.capacity.vote_in_time(now_s, key, run.started_s, run.load);
        }
    }

    /// Lets overdue requests vote, and counts and refuses the delayed ones.  Returns whether a late voter still runs.
    fn look_at_requests(&mut self, now_s: f64, elapsed_s: f64) -> bool {
        let mut is_overdue = false;
        for id in self.requests.keys().copied().collect::<Vec<Id>>() {
            let request = &self.requests[&id];
            let key = request.flow.clone();
            let open = Share {
                open_s: elapsed_s,
                ..Share::default()
            };
            self.tally.current(now_s).add(&key.page, request.client, open);
            let (run, is_expired) = (request.run, now_s >= request.refused_s);
            if !request.is_late && self.measure_delay_s(now_s, request) > PATIENCE_S {
                self.request_mut(id).is_late = true;
                self.tally.current(now_s).late += 1;
                self.count_as_hurt(now_s, id);
            }
            match run {
                None if is_expired => self.refuse(now_s, id),
                Some(run) if run.answered_s.is_none() && self.heaviest.as_ref() != Some(&key) => {
                    let late_after_s = self.flows[&key].usual.late_after_s().unwrap_or(f64::INFINITY);
                    let is_late = now_s - run.started_s > late_after_s;
                    is_overdue |= is_late;
                    if is_late && !run.has_voted_late {
                        self.request_mut(id).run = Some(Run {
                            has_voted_late: true,
                            ..run
                        });
                        self.vote(now_s, &key, run, true);
                    }
                }
                _ => {}
            }
        }
        is_overdue
    }

    /// Raises each limit for the flow that waits for it and would give the new slots back soonest.
    ///
    /// A limit grows by about its own size in the time that a request takes.  The starts are then spread over that
    /// time, and so are the ends.  So if the threads run out, the next one is free soon.
    fn grow_limits(&mut self, now_s: f64, elapsed_s: f64, load: Load) {
        if !self.capacity.may_grow() {
            return;
        }
        for class in CLASSES {
            let limit = &self.capacity.limits[class];
            let size = limit.get() as f64;
            let growth_per_s = |flow: &Flow| {
                if !flow.is_unproven() {
                    return size / flow.expected_duration_s().max(0.2);
                }
                let is_quiet = self.arrivals.per_s(now_s) - flow.arrivals.per_s(now_s) < QUIET_PER_S;
                let ramps = !limit.is_measured(now_s) && size < if is_quiet { QUIET_LIMIT } else { FIRST_LIMIT };
                if ramps {
                    RAMP_PER_S
                } else {
                    size / (4.0 * flow.expected_duration_s().max(2.0))
                }
            };
            let flows = self.active.iter().map(|key| &self.flows[key]);
            let waiting = flows.filter(|flow| flow.class() == class && !flow.waiting.is_empty());
            let is_used_up = (load.running[class] + 1) * (HELD_PER_FREE + 1) > limit.get() * HELD_PER_FREE;
            if let Some(growth_per_s) = waiting.map(growth_per_s).max_by(f64::total_cmp).filter(|_| is_used_up) {
                self.capacity.limits[class].grow(now_s, load.running[class], growth_per_s * elapsed_s);
            }
        }
    }

    // The books

    /// Returns how much later than on an ordinary day the request is by now.
    ///
    /// A request that is overdue while others are in time is only slow itself, like a long poll.
    fn measure_delay_s(&self, now_s: f64, request: &Request) -> f64 {
        let Some(run) = request.run else {
            return now_s - request.arrived_s;
        };
        let waited_s = run.started_s - request.arrived_s;
        let late_after_s = self.flows[&request.flow]
            .usual
            .late_after_s()
            .filter(|_| !self.capacity.may_grow());
        let overdue_s = late_after_s.map_or(0.0, |late_s| run.answered_s.unwrap_or(now_s) - run.started_s - late_s);
        waited_s + overdue_s.max(0.0)
    }

    fn count_as_hurt(&mut self, now_s: f64, id: Id) {
        let request = self.requests.get_mut(&id).expect("the request is open");
        if !std::mem::replace(&mut request.is_hurt, true) {
            self.tally.current(now_s).add(
                &request.flow.page,
                request.client,
                Share {
                    hurt: 1,
                    ..Share::default()
                },
            );
        }
    }

    fn refuse(&mut self, now_s: f64, id: Id) {
        self.tally.current(now_s).refused += 1;
        self.count_as_hurt(now_s, id);
        self.forget(id);
        self.verdicts.push((id, Verdict::Refuse));
    }

    fn forget(&mut self, id: Id) -> Option<Request> {
        let request = self.requests.remove(&id)?;
        self.waiting -= usize::from(request.run.is_none());
        let flow = self.flow_mut(&request.flow);
        match request.run {
            Some(run) => flow.running.remove(&run.place),
            None => flow.waiting.remove(&id),
        };
        if flow.running.is_empty() {
            flow.look_at_running(request.arrived_s);
            if flow.waiting.is_empty() {
                self.active.remove(&request.flow);
            }
        }
        match self.open_by_client.get_mut(&request.client) {
            Some(open) if *open > 1 => *open -= 1,
            _ => drop(self.open_by_client.remove(&request.client)),
        }
        Some(request)
    }

    fn sweep(&mut self, now_s: f64) {
        self.swept_s = now_s;
        self.pages.forget_unused(now_s);
        let active = &self.active;
        self.flows.retain(|key, flow| {
            active.contains(key) || (key.senders == Senders::Visitors && now_s - flow.used_s < 24.0 * 3600.0)
        });
        if self.flows.len() > MOST_REMEMBERED + active.len() {
            self.flows.retain(|key, _| active.contains(key));
        }
    }

    fn flow_mut(&mut self, key: &FlowKey) -> &mut Flow {
        self.flows.get_mut(key).expect("the flow of an open request is kept")
    }

    fn request_mut(&mut self, id: Id) -> &mut Request {
        self.requests.get_mut(&id).expect("the request is open")
    }
}

/// An IPv6 client has a whole /64.
fn name_client(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address @ IpAddr::V4(_) => address,
    }
}
