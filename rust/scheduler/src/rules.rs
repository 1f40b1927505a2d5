//! Decides which request starts when.  Pure: each call gets the time, in seconds since the scheduler's start.
//!
//! 1. A request joins a *flow* (`flow.rs`): that of its page (`pages.rs`), or one apart for a busy or costly client.
//! 2. It starts if the limit of its flow's class has room (`limit.rs`).  One slow flow gets about 4/5 of it.
//! 3. Of the flows that wait, the one with the fewest running requests goes first (`admission.rs`).
//! 4. A request holds its slot until its response has ended.
//! 5. Each answer is compared with its flow's usual time (`learning.rs`, `usual_time.rs`), and the limits fall
//!    (`capacity.rs`) or rise (`growth.rs`).
//!
//! So this is an adaptive concurrency limit, with fair queuing between flows, and LIFO in a standing queue.  Terms:
//!
//! - A *slot* is the right to run one request, and the *load* is the number of running requests.
//! - A flow's *class* is quick or slow.  The *heaviest* flow is the one that holds the most slots for longest.
//! - An answer is *prompt* if it comes near its flow's mean time, and otherwise *in time* or *overdue*.  Each is a
//!   *vote* on whether the application is overloaded.  Only a delay of over `PATIENCE_S` is reported as *late*.
//! - A *cut* lowers a limit, and an *episode* is a series of cuts.
//!
//! `tests/simulation/` runs these rules against generated sites.

mod admission;
mod capacity;
mod flow;
mod growth;
mod learning;
mod limit;
mod pages;
mod tally;
mod usual_time;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

use capacity::{Capacity, Load};
use flow::{FadingSum, Flow, FlowKey, Senders};
use limit::{CLASSES, Class};
use pages::PageNames;
pub use tally::Report;
use tally::{Share, Tally};

pub type Id = u64;

/// How often `tick` must be called while a request is open.
pub const TICK_S: f64 = 0.05;
pub const MOST_WAITING: usize = 2048;
pub const LONGEST_HOLD_S: f64 = 15.0;
/// A visitor who is delayed for longer is hurt.
const PATIENCE_S: f64 = 2.0;
/// A slow flow may start a request while it holds fewer than this many times the free slots.  Alone, it gets 4/5.
const RUNNING_PER_FREE_SLOT: usize = 4;
/// Slots a second for flows of unknown duration.  Overdue answers stop that growth soon after the threads run out.
const RAMP_PER_S: f64 = 10.0;
/// The longest time for which a request is assumed to run on after its client has left.
const LONGEST_REST_S: f64 = 5.0;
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
    load: Load,
    answered_s: Option<f64>,
    has_voted_overdue: bool,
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
    /// The answers within `PATIENCE_S`.
    timely_answers: FadingSum<30>,
    answers: FadingSum,
    /// The rate of answers when no request last waited.
    calm_per_s: f64,
    /// It may only be slow itself, so it votes only while it is alone.
    heaviest: Option<FlowKey>,
    others_voted_s: Option<f64>,
    quick_voted_s: Option<f64>,
    /// The time of a recent answer of a flow other than the heaviest, and the usual time of the quickest such flow.
    lightest_answer: Option<(f64, f64)>,
    last_id: Id,
    waiting: usize,
    most_running: usize,
    held_until_s: f64,
    ticked_s: f64,
    swept_s: f64,
}

impl Scheduler {
    /// `slow_safe_peak` comes from the previous worker, because it would take minutes to learn it again.
    pub fn new(slow_safe_peak: usize) -> Self {
        let mut scheduler = Self::default();
        scheduler.capacity.limits[Class::Slow].restore_safe_peak(slow_safe_peak);
        scheduler
    }

    /// Returns the most slow requests that have run at once without harm.
    pub fn slow_safe_peak(&self) -> usize {
        self.capacity.limits[Class::Slow].safe_peak()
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
        let key = self.choose_flow(page, client);
        self.gather_writes(&key, client);
        let flow = self.flow_mut(&key);
        flow.arrivals.add(now_s, 1.0);
        flow.surplus.add(now_s, 1.0);
        flow.last_arrival_s = now_s;
        self.arrivals.add(now_s, 1.0);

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
        self.remember(id, request);
        self.dispatch(now_s);
        if self.waiting > MOST_WAITING {
            let longest = self
                .active
                .iter()
                .map(|key| &self.flows[key].waiting)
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
        let flow = &self.flows[flow];
        let usual_s = flow.usual.mean_s().filter(|_| !flow.is_unproven());
        usual_s.map_or(LONGEST_REST_S, |usual_s| {
            (run.started_s + usual_s - now_s).clamp(0.0, LONGEST_REST_S)
        })
    }

    /// The request is over, however it has ended.
    pub fn end(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.forget(id) else { return };
        if let Some(Run {
            started_s,
            answered_s: Some(answered_s),
            ..
        }) = request.run
        {
            self.capacity.slow_ends += usize::from(!self.flows[&request.flow].is_usually_quick());
            // While all pages are overdue, one that used to be quick is a victim like the others.
            let is_victim = self.flows[&request.flow].was_quick && !self.capacity.is_calm(now_s);
            let is_heaviest = !is_victim && self.heaviest.as_ref() == Some(&request.flow);
            let outweighs_others = !is_victim && self.outweighs_others(now_s, &request.flow);
            let flow = self.flow_mut(&request.flow);
            flow.note_end(now_s, now_s - started_s, now_s - answered_s, is_heaviest);
            if outweighs_others && flow.has_long_queue() {
                // A flood of short but costly requests needs a limit that doesn't count its victims.
                flow.count_as_slow();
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
        for key in &self.active {
            self.flows
                .get_mut(key)
                .expect("an active flow is kept")
                .update_age(now_s);
        }
        let weights = self.active.iter().map(|key| (key, self.flows[key].weight()));
        self.heaviest = weights
            .max_by(|left, right| left.1.total_cmp(&right.1))
            .map(|(key, _)| key.clone());
        self.set_suspects_apart(now_s);
        let has_overdue = self.check_open_requests(now_s, elapsed_s);
        let is_quiet = self.is_quiet(now_s);
        self.capacity.limits[Class::Slow].note_quiet(is_quiet);
        self.capacity.count_votes(now_s, has_overdue);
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
        let mut limit = CLASSES.into_iter().map(in_use).sum::<usize>().max(1);
        if self.most_running > 0 {
            limit = limit.min(self.most_running);
        }
        let mut report = self.tally.report(now_s);
        if let Some(page) = &mut report.page {
            let key = FlowKey {
                page: page.name.as_str().into(),
                senders: Senders::Visitors,
            };
            page.has_slowed_down = self.flows.get(&key).is_some_and(Flow::has_slowed_down);
        }
        Report {
            limit,
            running: self.requests.len() - self.waiting,
            waiting: self.waiting,
            ..report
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
        let overdue_after_s = self.flows[&request.flow]
            .usual
            .overdue_after_s()
            .filter(|_| self.capacity.is_congested());
        let overdue_s =
            overdue_after_s.map_or(0.0, |after_s| run.answered_s.unwrap_or(now_s) - run.started_s - after_s);
        waited_s + overdue_s.max(0.0)
    }

    /// Whether a waiting request could no longer finish before HAProxy gives up.
    fn is_expired(&self, now_s: f64, request: &Request) -> bool {
        let flow = &self.flows[&request.flow];
        let mut usual_s = flow.usual.mean_s().unwrap_or_default();
        if flow.has_slowed_down() && !self.capacity.is_congested() {
            usual_s = usual_s.max(flow.expected_duration_s());
        }
        now_s - request.arrived_s >= (request.longest_wait_s - usual_s).max(request.longest_wait_s / 10.0)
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

    fn remember(&mut self, id: Id, request: Request) {
        self.waiting += usize::from(request.run.is_none());
        let flow = self.flows.entry(request.flow.clone()).or_default();
        match request.run {
            Some(run) => flow.running.insert(run.start_number, run.started_s),
            None => flow.waiting.insert(id, request.arrived_s),
        };
        self.active.insert(request.flow.clone());
        *self.open_by_client.entry(request.client).or_default() += 1;
        self.requests.insert(id, request);
    }

    fn forget(&mut self, id: Id) -> Option<Request> {
        let request = self.requests.remove(&id)?;
        self.waiting -= usize::from(request.run.is_none());
        let flow = self.flow_mut(&request.flow);
        match request.run {
            Some(run) => flow.running.remove(&run.start_number),
            None => flow.waiting.remove(&id),
        };
        if flow.running.is_empty() {
            flow.reset_age();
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
            active.contains(key) || (key.senders == Senders::Visitors && now_s - flow.last_arrival_s < 24.0 * 3600.0)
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
