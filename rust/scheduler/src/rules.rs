//! Decides which request starts when.  Pure: each call gets the time, in seconds since the scheduler's start.
//!
//! The aim is that a visitor never waits inside the application for more than a *moment*, which is 0.8 s.
//!
//! 1. A request joins a *flow* (`flow.rs`): that of its page (`pages.rs`), with heavy clients apart (`clients.rs`).
//! 2. A quick flow may run as many requests as it has ended in the last moment.  That is its *credit*.  By Little's
//!    law, they take no longer than a moment, whatever the server.  In a stall, the credit fades by itself.
//! 3. Any other request takes a *slot* until its response has ended (`admission.rs`).
//! 4. More slots are tried just before requests end, so that a mistake costs only a moment.  They stay if a quick
//!    request, a *canary*, still gets through (`learning.rs`).
//! 5. A request that takes clearly longer than usual is *overdue* (`usual_time.rs`).  If that happens in most flows
//!    (`congestion.rs`), and the load can be the cause (`throughput.rs`), the credit and the slots are cut (`limit.rs`).
//! 6. If several quick pages hang together, each gets only about one request (`outage.rs`).
//!
//! Between flows this is fair queuing, and within a standing queue it is LIFO.  `tally.rs` counts for the report, and
//! `tests/simulation/` runs these rules against generated sites.

mod admission;
mod clients;
mod congestion;
mod fading_sum;
mod flow;
mod learning;
mod limit;
mod outage;
mod pages;
mod tally;
mod throughput;
mod usual_time;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use admission::Load;
use clients::{Clients, name_client};
use congestion::Congestion;
use flow::{Credit, Flow, FlowKey};
use limit::Limit;
use pages::PageNames;
pub use tally::Report;
use tally::{Share, Tally};
use throughput::Throughput;

pub type Id = u64;

/// How often `tick` must be called while a request is open.
pub const TICK_S: f64 = 0.05;
pub const MOST_WAITING: usize = 2048;
pub const LONGEST_HOLD_S: f64 = 15.0;
/// A visitor who is delayed for longer is hurt.
const PATIENCE_S: f64 = 2.0;
/// The longest time for which a request is assumed to run on after its client has left.
const LONGEST_REMAINING_S: f64 = 5.0;
const MOST_REMEMBERED: usize = 4096;
const SWEEP_EVERY_S: f64 = 60.0;

pub struct Arrival<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub client: IpAddr,
    /// It is refused after this wait.
    pub longest_wait_s: f64,
    /// `entry.app_threads`, or 0 for no bound.
    pub most_running: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Start,
    /// It has not run, and is forgotten.
    Refuse,
    /// The same, but its page hangs.  It is to get 504 as it would without the scheduler, so that it counts against a
    /// new release.
    TimeOut,
}

#[derive(Clone, Copy)]
struct Run {
    start_number: u64,
    started_s: f64,
    /// The load and the total work at its start.
    load: Load,
    earlier_work_s: f64,
    answered_s: Option<f64>,
    /// Whether it has voted as overdue.
    has_voted: bool,
    /// Whether other requests were answered in time just after it had become overdue.
    is_slow_alone: bool,
}

struct Request {
    flow: FlowKey,
    client: IpAddr,
    arrived_s: f64,
    longest_wait_s: f64,
    run: Option<Run>,
    is_late: bool,
    is_hurt: bool,
}

pub struct Scheduler {
    requests: BTreeMap<Id, Request>,
    flows: BTreeMap<FlowKey, Flow>,
    /// The flows that have an open request.
    active: BTreeSet<FlowKey>,
    clients: Clients,
    pages: PageNames,
    limit: Limit,
    congestion: Congestion,
    tally: Tally,
    verdicts: Vec<(Id, Verdict)>,
    throughput: Throughput,
    /// When the latest request started that has voted as in time.
    in_time_started_s: f64,
    /// The credit of all quick flows together.
    quick_credit: Credit,
    /// When a quick request last voted.
    canary_s: f64,
    /// When a slow request was last answered that nothing had held up.
    slow_answered_s: f64,
    last_id: Id,
    waiting: usize,
    most_running: usize,
    held_until_s: f64,
    ticked_s: f64,
    swept_s: f64,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self::new(0)
    }
}

impl Scheduler {
    /// `safe_load` comes from the previous worker, because long polls would have to wait while it is learnt again.
    pub fn new(safe_load: usize) -> Self {
        Self {
            requests: BTreeMap::new(),
            flows: BTreeMap::new(),
            active: BTreeSet::new(),
            clients: Clients::default(),
            pages: PageNames::default(),
            limit: Limit::new(safe_load),
            congestion: Congestion::default(),
            tally: Tally::default(),
            verdicts: Vec::new(),
            throughput: Throughput::default(),
            in_time_started_s: 0.0,
            quick_credit: Credit::default(),
            canary_s: f64::NEG_INFINITY,
            slow_answered_s: f64::NEG_INFINITY,
            last_id: 0,
            waiting: 0,
            most_running: 0,
            held_until_s: 0.0,
            ticked_s: 0.0,
            swept_s: 0.0,
        }
    }

    /// Returns how many slots can be used without harm.
    pub fn safe_load(&self) -> usize {
        self.limit.safe_load()
    }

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
        if self.clients.note_arrival(client) {
            self.move_to_heavy_flows(client);
        }
        let is_heavy = self.clients.get(client).is_heavy;
        let key = FlowKey { page, is_heavy };
        let flow = self.open_flow(&key);
        flow.arrivals.add(now_s, 1.0);
        flow.surplus.add(now_s, 1.0);
        flow.last_arrival_s = now_s;
        self.tally.current(now_s).add(
            &key.page,
            client,
            Share {
                requests: 1,
                ..Share::default()
            },
        );

        let request = Request {
            flow: key,
            client,
            arrived_s: now_s,
            longest_wait_s: arrival.longest_wait_s,
            run: None,
            is_late: false,
            is_hurt: false,
        };
        self.insert(id, request);
        self.dispatch(now_s);
        if self.waiting > MOST_WAITING {
            let longest = self
                .active_flows()
                .map(|(_, flow)| &flow.waiting)
                .max_by_key(|waiting| waiting.len());
            if let Some((oldest, _)) = longest.and_then(BTreeMap::first_key_value) {
                self.refuse(now_s, *oldest, Verdict::Refuse);
            }
        }
        id
    }

    /// The client has left.  A waiting request is forgotten.  A running one keeps its slot until `end`.
    pub fn leave(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.requests.get(&id) else { return };
        let is_waiting = request.run.is_none();
        if self.measure_delay_s(now_s, request) > PATIENCE_S / 2.0 {
            self.tally.current(now_s).abandoned += 1;
            self.count_as_hurt(now_s, id);
        }
        if is_waiting && let Some(request) = self.forget(id) {
            self.flow_mut(&request.flow).departures.add(now_s, 1.0);
        }
    }

    /// Returns how much longer a running request would usually take.
    pub fn estimate_remaining_s(&self, now_s: f64, id: Id) -> f64 {
        let Some(Request {
            flow, run: Some(run), ..
        }) = self.requests.get(&id)
        else {
            return 0.0;
        };
        let flow = &self.flows[flow];
        let usual_s = flow.usual.mean_s().filter(|_| !flow.has_slowed_down(now_s));
        usual_s.map_or(LONGEST_REMAINING_S, |usual_s| {
            (run.started_s + usual_s - now_s).clamp(0.0, LONGEST_REMAINING_S)
        })
    }

    /// The request is over, however it has ended.
    pub fn end(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.forget(id) else { return };
        if let Some(run) = request.run
            && let Some(answered_s) = run.answered_s
        {
            let is_overloaded = self.congestion.is_overloaded(now_s);
            let flow = self.flow_mut(&request.flow);
            let credit = flow.note_end(now_s, now_s - run.started_s, now_s - answered_s, is_overloaded);
            if flow.is_quick() {
                self.quick_credit.add(now_s, credit);
            }
            self.tally.current(now_s).answers_while_queued += u64::from(self.waiting > 0);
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
        for id in self.requests.keys().copied().collect::<Vec<Id>>() {
            self.vote_if_overdue(now_s, id);
            self.check_request(now_s, elapsed_s, id);
        }
        if let Some(load) = self.congestion.count_votes(now_s) {
            self.limit.cut(now_s, load);
        }
        // A pause of the whole machine is no reason to change the limit.
        let step_s = elapsed_s.min(2.0 * TICK_S);
        if self.waiting > 0 && now_s >= self.held_until_s {
            self.tally.current(now_s).queued_s += elapsed_s;
            self.grow_limit(now_s, step_s);
        } else if self.waiting == 0 && !self.congestion.has_delay() {
            self.throughput.note_calm(now_s);
            self.limit.note_calm(now_s, step_s, self.measure_load(now_s).slow);
        }
        self.dispatch(now_s);
    }

    pub fn report(&self, now_s: f64) -> Report {
        let running = self.requests.len() - self.waiting;
        let mut limit = running.max(self.limit.slots());
        if self.most_running > 0 {
            limit = limit.min(self.most_running);
        }
        let mut report = self.tally.report(now_s);
        if let Some(page) = &mut report.page {
            let key = FlowKey {
                page: page.name.as_str().into(),
                is_heavy: false,
            };
            page.has_slowed_down = self.flows.get(&key).is_some_and(|flow| flow.has_slowed_down(now_s));
        }
        Report {
            limit,
            running,
            waiting: self.waiting,
            ..report
        }
    }

    /// Counts an open request for the report, and refuses it if it could no longer finish before HAProxy gives up.
    fn check_request(&mut self, now_s: f64, elapsed_s: f64, id: Id) {
        let request = &self.requests[&id];
        if !request.is_late && self.measure_delay_s(now_s, request) > PATIENCE_S {
            self.request_mut(id).is_late = true;
            self.tally.current(now_s).late += 1;
            self.count_as_hurt(now_s, id);
        }
        let request = &self.requests[&id];
        if request.run.is_some() {
            let share = Share {
                running_s: elapsed_s,
                ..Share::default()
            };
            return self.tally.current(now_s).add(&request.flow.page, request.client, share);
        }
        let flow = &self.flows[&request.flow];
        let hangs = flow.has_slowed_down(now_s) && !self.congestion.is_overloaded(now_s);
        let needs_s = if hangs {
            flow.expect_duration_s(now_s)
        } else {
            flow.usual.mean_s().unwrap_or_default()
        };
        if now_s - request.arrived_s >= (request.longest_wait_s - needs_s).max(request.longest_wait_s / 10.0) {
            self.refuse(now_s, id, if hangs { Verdict::TimeOut } else { Verdict::Refuse });
        }
    }

    /// Returns how much later than on an ordinary day the request is by now.
    ///
    /// A request that is overdue while others are in time is only slow itself, like a long poll.
    fn measure_delay_s(&self, now_s: f64, request: &Request) -> f64 {
        let Some(run) = request.run else {
            return now_s - request.arrived_s;
        };
        let waited_s = run.started_s - request.arrived_s;
        if !self.congestion.has_delay() {
            return waited_s;
        }
        let took_s = run.answered_s.unwrap_or(now_s) - run.started_s;
        waited_s + (took_s - self.flows[&request.flow].usual.overdue_after_s()).max(0.0)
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

    fn refuse(&mut self, now_s: f64, id: Id, verdict: Verdict) {
        self.tally.current(now_s).refused += 1;
        self.count_as_hurt(now_s, id);
        self.forget(id);
        self.verdicts.push((id, verdict));
    }

    /// All requests of a client to a page are in one flow, so that its writes can keep their order.
    fn move_to_heavy_flows(&mut self, client: IpAddr) {
        let own_requests = self.requests.iter().filter(|(_, request)| request.client == client);
        for id in own_requests.map(|(id, _)| *id).collect::<Vec<Id>>() {
            let mut request = self.remove(id).expect("the request is open");
            request.flow.is_heavy = true;
            self.open_flow(&request.flow);
            self.insert(id, request);
        }
    }

    /// Returns the flow, and creates it if needed.  During a delay, a new heavy flow copies the page's usual time,
    /// because it could not measure its own.
    fn open_flow(&mut self, key: &FlowKey) -> &mut Flow {
        if !self.flows.contains_key(key) {
            let is_delayed = self.congestion.has_delay() || self.congestion.is_overloaded(self.ticked_s);
            let visitors = self.flows.get(&FlowKey {
                is_heavy: false,
                ..key.clone()
            });
            let flow = visitors.filter(|_| is_delayed).map_or_default(Flow::branch);
            self.flows.insert(key.clone(), flow);
        }
        self.flow_mut(key)
    }

    fn forget(&mut self, id: Id) -> Option<Request> {
        let request = self.remove(id)?;
        self.clients.note_end(request.client, request.run.is_some());
        Some(request)
    }

    fn insert(&mut self, id: Id, request: Request) {
        self.waiting += usize::from(request.run.is_none());
        let flow = self.flows.entry(request.flow.clone()).or_default();
        match request.run {
            Some(run) => flow.running.insert(run.start_number, run.started_s),
            None => flow.waiting.insert(id, request.arrived_s),
        };
        self.active.insert(request.flow.clone());
        self.requests.insert(id, request);
    }

    fn remove(&mut self, id: Id) -> Option<Request> {
        let request = self.requests.remove(&id)?;
        self.waiting -= usize::from(request.run.is_none());
        let flow = self.flow_mut(&request.flow);
        match request.run {
            Some(run) => flow.running.remove(&run.start_number),
            None => flow.waiting.remove(&id),
        };
        if flow.running.is_empty() && flow.waiting.is_empty() {
            self.active.remove(&request.flow);
        }
        Some(request)
    }

    fn sweep(&mut self, now_s: f64) {
        self.swept_s = now_s;
        self.pages.forget_unused(now_s);
        let active = &self.active;
        self.flows
            .retain(|key, flow| active.contains(key) || now_s - flow.last_arrival_s < 24.0 * 3600.0);
        if self.flows.len() > MOST_REMEMBERED + active.len() {
            self.flows.retain(|key, _| active.contains(key));
        }
    }

    fn active_flows(&self) -> impl Iterator<Item = (&FlowKey, &Flow)> {
        self.active.iter().map(|key| (key, &self.flows[key]))
    }

    fn flow_mut(&mut self, key: &FlowKey) -> &mut Flow {
        self.flows.get_mut(key).expect("the flow of an open request is kept")
    }

    fn request_mut(&mut self, id: Id) -> &mut Request {
        self.requests.get_mut(&id).expect("the request is open")
    }
}
