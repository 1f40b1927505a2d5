//! A web server, its clients and the scheduler's rules, in virtual time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr};
use std::ops::Range;

use flightmode_scheduler::rules::{Arrival, Id, Report, Scheduler, TICK_S, Verdict};

const STEP_S: f64 = 0.005;
const LONGEST_WAIT_S: f64 = 54.0;
pub const IN_TIME_S: f64 = 2.0;

/// `SplitMix64`.
pub struct Random(pub u64);

impl Random {
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    pub fn between(&mut self, range: Range<f64>) -> f64 {
        range.start + (range.end - range.start) * (self.next() >> 11) as f64 / (1u64 << 53) as f64
    }

    pub fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.next() as usize % choices.len()]
    }

    fn exponential(&mut self) -> f64 {
        -(1.0 - self.between(0.0..1.0)).ln()
    }
}

/// A request goes to any process, and waits there for a thread.  All processes share one processor.
#[derive(Clone, Copy, Debug)]
pub struct Server {
    pub processes: usize,
    pub threads: usize,
}

#[derive(Clone, Copy, Debug)]
pub enum Senders {
    /// Each comes whatever has happened to the others.
    Visitors { per_s: f64 },
    /// Each asks again when it has its answer.
    Programs { count: usize, addresses: u32 },
}

#[derive(Clone, Copy, Debug)]
pub struct Traffic {
    pub method: &'static str,
    /// `{slug}` stands for a random word, and `{letter}` for one of 26.
    pub path: &'static str,
    pub senders: Senders,
    /// How many addresses its visitors have.
    pub addresses: u32,
    pub sleep_s: f64,
    pub cpu_s: f64,
    /// After its sleep, a request has its process to itself for this long, as in an event loop.
    pub block_s: f64,
    /// The standard deviation of a request's time, as a share of the mean.
    pub spread: f64,
    pub from_s: f64,
    pub until_s: f64,
    /// After this long the client leaves, and may ask again.
    pub patience_s: f64,
    pub retries: u32,
    /// Whether it stands still in the site's stall.
    pub needs_database: bool,
}

impl Traffic {
    pub fn new(path: &'static str, sleep_s: f64, senders: Senders) -> Self {
        Self {
            method: "GET",
            path,
            senders,
            addresses: u32::MAX,
            sleep_s,
            cpu_s: 0.0,
            block_s: 0.0,
            spread: 0.1,
            from_s: 0.0,
            until_s: f64::INFINITY,
            patience_s: f64::INFINITY,
            retries: 0,
            needs_database: true,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Site {
    pub server: Server,
    pub traffic: Vec<Traffic>,
    /// The database does not answer meanwhile, as in a failover.
    pub stall_s: Range<f64>,
    /// From this time on, each request sleeps this much longer.
    pub slowdown_s: (f64, f64),
    pub lasts_s: f64,
}

#[derive(Clone, Copy, Debug)]
pub struct Visit {
    pub traffic: usize,
    pub sent_s: f64,
    /// The time that the page itself needs.
    pub needs_s: f64,
    /// Infinite without an answer.
    pub took_s: f64,
    pub is_refused: bool,
}

struct Job {
    visit: usize,
    address: u32,
    retries: u32,
    sleep_s: f64,
    cpu_s: f64,
    block_s: f64,
    has_left: bool,
}

#[derive(Default)]
struct Process {
    running: Vec<Id>,
    backlog: VecDeque<Id>,
}

pub struct World<'a> {
    site: &'a Site,
    scheduler: Option<Scheduler>,
    random: Random,
    now_s: f64,
    jobs: BTreeMap<Id, Job>,
    waiting: BTreeSet<Id>,
    processes: Vec<Process>,
    pub visits: Vec<Visit>,
    pub report: Report,
}

impl<'a> World<'a> {
    pub fn run(site: &'a Site, seed: u64, is_protected: bool) -> Self {
        let mut world = Self {
            site,
            scheduler: is_protected.then(Scheduler::default),
            random: Random(seed),
            now_s: 0.0,
            jobs: BTreeMap::new(),
            waiting: BTreeSet::new(),
            processes: (0..site.server.processes).map(|_| Process::default()).collect(),
            visits: Vec::new(),
            report: Report::default(),
        };
        let mut next_s: Vec<f64> = site.traffic.iter().map(|traffic| traffic.from_s).collect();
        for step in 0..(site.lasts_s / STEP_S) as u32 {
            world.now_s = f64::from(step) * STEP_S;
            for (number, next_s) in next_s.iter_mut().enumerate() {
                while *next_s <= world.now_s.min(site.traffic[number].until_s) {
                    *next_s += world.let_arrive(number);
                }
            }
            if step % (TICK_S / STEP_S).round() as u32 == 0 {
                world.let_leave();
                world.call(Scheduler::tick);
            }
            world.work();
        }
        world.report = world
            .scheduler
            .as_ref()
            .map_or_default(|scheduler| scheduler.report(world.now_s));
        world
    }

    /// Returns the time until the next arrival.
    fn let_arrive(&mut self, number: usize) -> f64 {
        match self.site.traffic[number].senders {
            Senders::Visitors { per_s } => {
                let address = self.random.next() as u32 % self.site.traffic[number].addresses;
                self.send(number, address, 0);
                self.random.exponential() / per_s
            }
            Senders::Programs { count, addresses } => {
                (0..count as u32)
                    .for_each(|program| self.send(number, ((number as u32) << 16) + program % addresses, 0));
                f64::INFINITY
            }
        }
    }

    fn send(&mut self, number: usize, address: u32, retries: u32) {
        let traffic = &self.site.traffic[number];
        let factor = 1.0 + traffic.spread * (self.random.exponential() - 1.0);
        let slowdown_s = if self.now_s >= self.site.slowdown_s.0 {
            self.site.slowdown_s.1
        } else {
            0.0
        };
        let (sleep_s, cpu_s) = (traffic.sleep_s * factor + slowdown_s, traffic.cpu_s * factor);
        let block_s = traffic.block_s * factor;
        let needs_s = sleep_s + cpu_s + block_s;
        let job = Job {
            visit: self.visits.len(),
            address,
            retries,
            sleep_s,
            cpu_s,
            block_s,
            has_left: false,
        };
        self.visits.push(Visit {
            traffic: number,
            sent_s: self.now_s,
            needs_s,
            took_s: f64::INFINITY,
            is_refused: false,
        });
        let slug: String = (0..8)
            .map(|_| char::from(b'a' + (self.random.next() % 26) as u8))
            .collect();
        let target = traffic.path.replace("{slug}", &slug).replace("{letter}", &slug[..1]);
        let (path, query) = target.split_once('?').unwrap_or((&target, ""));
        let client = IpAddr::V4(Ipv4Addr::from_bits(address));
        let arrival = Arrival {
            method: traffic.method,
            path,
            query,
            client,
            longest_wait_s: LONGEST_WAIT_S,
            most_running: 0,
        };
        if let Some(scheduler) = &mut self.scheduler {
            let id = scheduler.arrive(self.now_s, &arrival);
            self.jobs.insert(id, job);
            self.waiting.insert(id);
            self.call(|_, _| ());
        } else {
            let id = job.visit as Id;
            self.jobs.insert(id, job);
            self.start(id);
        }
    }

    fn call(&mut self, call: impl FnOnce(&mut Scheduler, f64)) {
        let Some(scheduler) = &mut self.scheduler else { return };
        call(scheduler, self.now_s);
        for (id, verdict) in scheduler.take_verdicts() {
            assert!(
                self.waiting.remove(&id),
                "only a waiting request gets a verdict, and only one"
            );
            if verdict == Verdict::Start {
                self.start(id);
            } else {
                let job = self.jobs.remove(&id).unwrap();
                self.visits[job.visit].is_refused = true;
                self.ask_again(&job);
            }
        }
    }

    fn start(&mut self, id: Id) {
        let process = self.random.next() as usize % self.processes.len();
        self.processes[process].backlog.push_back(id);
    }

    fn ask_again(&mut self, job: &Job) {
        let number = self.visits[job.visit].traffic;
        let traffic = &self.site.traffic[number];
        if matches!(traffic.senders, Senders::Programs { .. }) {
            self.send(number, job.address, 0);
        } else if job.has_left && job.retries < traffic.retries {
            self.send(number, job.address, job.retries + 1);
        }
    }

    fn let_leave(&mut self) {
        let is_leaving = |job: &Job| {
            let visit = self.visits[job.visit];
            !job.has_left && self.now_s - visit.sent_s > self.site.traffic[visit.traffic].patience_s
        };
        let leaving: Vec<Id> = self
            .jobs
            .iter()
            .filter(|(_, job)| is_leaving(job))
            .map(|(id, _)| *id)
            .collect();
        for id in leaving {
            let Some(job) = self.jobs.get_mut(&id) else { continue };
            job.has_left = true;
            let copy = Job { ..*job };
            if self.waiting.remove(&id) {
                self.jobs.remove(&id);
            }
            self.call(|scheduler, now_s| scheduler.leave(now_s, id));
            self.ask_again(&copy);
        }
    }

    fn work(&mut self) {
        for process in &mut self.processes {
            let free = (self.site.server.threads - process.running.len()).min(process.backlog.len());
            process.running.extend(process.backlog.drain(..free));
        }
        let is_stalled = self.site.stall_s.contains(&self.now_s);
        let can_move =
            |id: &Id| !is_stalled || !self.site.traffic[self.visits[self.jobs[id].visit].traffic].needs_database;
        let running: Vec<Id> = self
            .processes
            .iter()
            .flat_map(|process| process.running.clone())
            .filter(can_move)
            .collect();
        let computing = running.iter().filter(|id| self.jobs[id].cpu_s > 0.0).count();
        let is_blocking = |id: &Id| self.jobs[id].sleep_s <= 0.0 && self.jobs[id].block_s > 0.0;
        let blocking: Vec<Id> = self
            .processes
            .iter()
            .filter_map(|process| process.running.iter().copied().find(is_blocking))
            .collect();
        for id in running {
            let job = self.jobs.get_mut(&id).unwrap();
            if blocking.contains(&id) {
                job.block_s -= STEP_S;
            }
            if job.cpu_s > 0.0 {
                job.cpu_s -= STEP_S / computing as f64;
            } else {
                job.sleep_s -= STEP_S;
            }
            if job.cpu_s <= 0.0 && job.sleep_s <= 0.0 && job.block_s <= 0.0 {
                self.finish(id);
            }
        }
    }

    fn finish(&mut self, id: Id) {
        let job = self.jobs.remove(&id).unwrap();
        self.processes
            .iter_mut()
            .for_each(|process| process.running.retain(|running| *running != id));
        self.call(|scheduler, now_s| scheduler.answer(now_s, id));
        self.call(|scheduler, now_s| scheduler.end(now_s, id));
        if !job.has_left {
            self.visits[job.visit].took_s = self.now_s - self.visits[job.visit].sent_s;
            self.ask_again(&job);
        }
    }

    /// Returns the visits of this traffic that were sent from then on, and have had time to end.
    pub fn select(&self, traffic: Range<usize>, from_s: f64) -> Vec<Visit> {
        let is_counted = |visit: &&Visit| {
            let has_had_time = visit.sent_s + visit.needs_s + IN_TIME_S < self.site.lasts_s;
            traffic.contains(&visit.traffic) && visit.sent_s >= from_s && has_had_time
        };
        self.visits.iter().filter(is_counted).copied().collect()
    }
}
