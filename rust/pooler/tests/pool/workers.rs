//! Tests that pages go before workers, and that workers still get on.

use super::*;

const WORKER: RouteOptions = RouteOptions {
    is_worker: true,
    ..WRITER
};
const SIZE: usize = 20;
const CORES: f64 = 2.0;
const STEP_S: f64 = 0.01;
const TICK_S: f64 = 0.25;
/// Pages have the ids from here on.
const FIRST_PAGE: u64 = 1_000;

/// Asks for a server, completes the logins, and returns the grants.
fn ask(pool: &mut Pool, client: u64, routing: RouteOptions, now_s: f64) -> Vec<(u64, ServerId)> {
    let mut acts = pool.checkout(ClientId(client), routing, now_s, now_s + LATER);
    acts.extend(log_in(pool, &acts, now_s));
    granted(&acts)
}

/// A statement needs this much CPU time, or sleeps this long.
#[derive(Clone, Copy)]
enum Work {
    Cpu(f64),
    Sleep(f64),
    /// It sleeps for the first time, but one in so many for the second.
    Mixed(f64, u64, f64),
}

/// A database whose cores are shared equally, with 40 workers that always have another statement.
struct Site {
    pool: Pool,
    now_s: f64,
    task: Work,
    routing: RouteOptions,
    running: BTreeMap<ServerId, (u64, Work)>,
    asked_s: BTreeMap<u64, f64>,
    next_page: u64,
    random: u64,
}

#[derive(Debug, Default)]
struct Outcome {
    tasks: usize,
    pages_s: Vec<f64>,
}

impl Outcome {
    fn mean_page_s(&self) -> f64 {
        self.pages_s.iter().sum::<f64>() / self.pages_s.len() as f64
    }
}

impl Site {
    /// With `routing` of `WRITER`, the pool does not know the workers.
    fn new(task: Work, routing: RouteOptions, full_s: f64) -> Self {
        let limits = PoolLimits {
            full_s,
            waiting: 10_000,
            ..limits(SIZE, 0)
        };
        Self {
            pool: Pool::new(limits, topology(1, Some(1), &[])),
            now_s: 0.0,
            task,
            routing,
            running: BTreeMap::new(),
            asked_s: BTreeMap::new(),
            next_page: FIRST_PAGE,
            random: 1,
        }
    }

    fn start_workers(&mut self) {
        for worker in 0..40 {
            let acts = self
                .pool
                .checkout(ClientId(worker), self.routing, self.now_s, self.now_s + LATER);
            self.apply(acts, self.task);
        }
    }

    fn apply(&mut self, mut acts: Vec<PoolAction>, page: Work) {
        acts.extend(log_in(&mut self.pool, &acts, self.now_s));
        assert!(!acts.iter().any(|act| matches!(act, PoolAction::Expired { .. })));
        for (client, server) in granted(&acts) {
            let work = self.draw(if client < FIRST_PAGE { self.task } else { page });
            self.running.insert(server, (client, work));
        }
    }

    fn draw(&mut self, work: Work) -> Work {
        let Work::Mixed(common_s, one_in, rare_s) = work else {
            return work;
        };
        self.random = self.random * 48_271 % 0x7fff_ffff;
        let is_rare = self.random.is_multiple_of(one_in);
        Work::Sleep(if is_rare { rare_s } else { common_s })
    }

    /// Lets time pass while a page comes every `every_s`.
    fn run(&mut self, for_s: f64, every_s: f64, page: Work) -> Outcome {
        let (until_s, mut next_page_s) = (self.now_s + for_s, self.now_s + every_s);
        let mut outcome = Outcome::default();
        while self.now_s < until_s {
            self.now_s += STEP_S;
            let now_s = self.now_s;
            let mut acts = Vec::new();
            if now_s >= next_page_s {
                next_page_s += every_s;
                self.next_page += 1;
                self.asked_s.insert(self.next_page, now_s);
                acts.extend(checkout(&mut self.pool, self.next_page, now_s));
            }
            for (server, client) in self.finish_statements() {
                acts.extend(self.pool.checkin(server, now_s));
                if let Some(asked_s) = self.asked_s.remove(&client) {
                    outcome.pages_s.push(now_s - asked_s);
                } else {
                    outcome.tasks += 1;
                    acts.extend(self.pool.checkout(ClientId(client), self.routing, now_s, now_s + LATER));
                }
            }
            if now_s.rem_euclid(TICK_S) < STEP_S {
                acts.extend(self.pool.tick(now_s));
            }
            self.apply(acts, page);
        }
        outcome
    }

    fn finish_statements(&mut self) -> Vec<(ServerId, u64)> {
        let on_cpu = self.running.values().filter(|(_, work)| matches!(work, Work::Cpu(_)));
        let speed = (CORES / on_cpu.count() as f64).min(1.0);
        let finished = self.running.extract_if(.., |_, (_, work)| {
            let (left_s, speed) = match work {
                Work::Cpu(left_s) => (left_s, speed),
                Work::Sleep(left_s) | Work::Mixed(left_s, ..) => (left_s, 1.0),
            };
            *left_s -= STEP_S * speed;
            *left_s < STEP_S / 1_000.0
        });
        finished.map(|(server, (client, _))| (server, client)).collect()
    }
}

/// Runs pages alone, then beside the workers, and returns the last 30 s with the rule and without.
fn compare(task: Work, every_s: f64, page: Work) -> [Outcome; 2] {
    [WORKER, WRITER].map(|routing| {
        let mut site = Site::new(task, routing, LATER);
        site.run(5.0, every_s, page);
        site.start_workers();
        site.run(20.0, every_s, page);
        site.run(30.0, every_s, page)
    })
}

#[test]
fn pages_stay_fast_beside_workers_that_fill_the_cpu_and_the_cpu_stays_busy() {
    let [with_rule, without] = compare(Work::Cpu(0.5), 0.05, Work::Cpu(0.02));
    assert!(with_rule.mean_page_s() < 0.08, "{}", with_rule.mean_page_s());
    assert!(without.mean_page_s() > 2.0, "{}", without.mean_page_s());
    assert!(
        with_rule.tasks * 10 >= without.tasks * 8,
        "{} {}",
        with_rule.tasks,
        without.tasks
    );
}

#[test]
fn workers_lose_nothing_on_a_healthy_site_or_without_pages() {
    for every_s in [0.05, f64::INFINITY] {
        let [with_rule, without] = compare(Work::Sleep(0.1), every_s, Work::Cpu(0.02));
        assert!(
            with_rule.tasks >= without.tasks,
            "{} {}",
            with_rule.tasks,
            without.tasks
        );
    }
}

#[test]
fn the_start_of_a_flood_does_not_slow_pages_much() {
    let mut site = Site::new(Work::Cpu(0.5), WORKER, LATER);
    site.run(5.0, 0.05, Work::Cpu(0.02));
    site.start_workers();
    let longest_s = site
        .run(10.0, 0.05, Work::Cpu(0.02))
        .pages_s
        .into_iter()
        .fold(0.0, f64::max);
    assert!(longest_s < 0.15, "{longest_s}");
}

#[test]
fn on_a_healthy_site_workers_have_the_whole_pool_within_four_seconds() {
    for every_s in [0.02, 0.4, f64::INFINITY] {
        let mut site = Site::new(Work::Sleep(600.0), WORKER, LATER);
        site.run(20.0, every_s, Work::Cpu(0.02));
        site.start_workers();
        site.run(4.0, every_s, Work::Cpu(0.02));
        let tasks = site.running.values().filter(|(client, _)| *client < FIRST_PAGE);
        assert_eq!(tasks.count(), SIZE, "{every_s}");
    }
}

#[test]
fn workers_get_their_servers_back_if_pages_are_slow_without_them_or_have_stopped() {
    for (every_s, page) in [(0.2, Work::Sleep(0.3)), (f64::INFINITY, Work::Sleep(0.0))] {
        let mut site = Site::new(Work::Sleep(0.1), WORKER, LATER);
        site.run(5.0, 0.05, Work::Sleep(0.01));
        site.start_workers();
        site.run(5.0, 0.02, Work::Sleep(0.1));
        assert!(site.run(1.0, 0.02, Work::Sleep(0.1)).tasks < 100, "they are limited");
        site.run(40.0, every_s, page);
        let tasks = site.run(10.0, every_s, page).tasks;
        assert!(tasks > 1_900, "{tasks} of 2,000");
    }
}

#[test]
fn workers_neither_starve_nor_time_out_behind_pages() {
    let mut site = Site::new(Work::Sleep(1.0), WORKER, 20.0);
    site.start_workers();
    // Pages alone need all servers. Each worker waits for 40 s, twice the timeout.
    site.run(30.0, 0.025, Work::Sleep(0.5));
    assert!(site.run(30.0, 0.025, Work::Sleep(0.5)).tasks >= 25);
}

#[test]
fn workers_that_hold_the_whole_size_leave_pages_a_server() {
    let mut pool = Pool::new(limits(1, 0), topology(1, Some(1), &[]));
    assert_eq!(ask(&mut pool, 1, WORKER, 0.0).len(), 1);
    assert_eq!((ask(&mut pool, 2, WORKER, 0.0), pool.len()), (vec![], 1));
    let [(FIRST_PAGE, spare)] = ask(&mut pool, FIRST_PAGE, WRITER, 0.0)[..] else {
        panic!("the page waits");
    };
    assert_eq!(pool.checkin(spare, 0.1), []);
    assert_eq!(granted(&pool.tick(3.0)), []);
}

#[test]
fn a_free_server_goes_to_a_page_unless_a_task_has_long_waited_for_its_second_connection() {
    let (mut pool, servers) = busy(3);
    pool.checkin(servers[0], 0.0);
    assert_eq!(ask(&mut pool, 10, WORKER, 0.0).len(), 1);
    for (client, routing) in [(11, WORKER), (FIRST_PAGE, WRITER), (FIRST_PAGE + 1, WRITER)] {
        assert_eq!(ask(&mut pool, client, routing, 0.0), []);
    }
    assert_eq!(granted(&pool.checkin(servers[1], 1.0)), [(FIRST_PAGE, servers[1])]);
    assert_eq!(pool.next_tick_s(), Some(2.0));
    pool.tick(2.0);
    assert_eq!(granted(&pool.checkin(servers[1], 2.1)), [(11, servers[1])]);
}

#[test]
fn pages_stay_fast_beside_statements_that_need_ten_seconds() {
    let mut site = Site::new(Work::Cpu(10.0), WORKER, 120.0);
    site.run(5.0, 0.2, Work::Cpu(0.02));
    site.start_workers();
    let onset = site.run(120.0, 0.2, Work::Cpu(0.02));
    assert!(onset.mean_page_s() < 0.1, "{}", onset.mean_page_s());
    let outcome = site.run(120.0, 0.2, Work::Cpu(0.02));
    assert!(outcome.mean_page_s() < 0.1, "{}", outcome.mean_page_s());
    assert!(outcome.tasks >= 15, "{}", outcome.tasks);
}

/// The tasks that workers finish beside pages whose duration does not depend on them, as a share of those without the
/// rule. Before the workers start, there are only `earlier` pages.
fn share_of_tasks(task_s: f64, earlier: Work, page: Work) -> f64 {
    let [with_rule, without] = [WORKER, WRITER].map(|routing| {
        let mut site = Site::new(Work::Sleep(task_s), routing, LATER);
        site.run(20.0, 0.05, earlier);
        site.start_workers();
        site.run(100.0, 0.05, page);
        site.run(300.0, 0.05, page).tasks as f64
    });
    with_rule / without
}

#[test]
fn workers_lose_little_beside_pages_whose_durations_vary_widely() {
    let pages = [Work::Mixed(0.01, 20, 0.8), Work::Mixed(0.01, 5, 0.3)];
    let shares = pages.map(|page| [0.5, 10.0].map(|task_s| share_of_tasks(task_s, page, page)));
    assert!(shares.as_flattened().iter().all(|share| *share > 0.85), "{shares:?}");
}

#[test]
fn workers_with_long_transactions_recover_when_pages_change_for_good() {
    let pages = [Work::Mixed(0.01, 5, 0.3), Work::Sleep(0.2)];
    let shares = pages.map(|page| [0.5, 10.0].map(|task_s| share_of_tasks(task_s, Work::Sleep(0.01), page)));
    assert!(shares.as_flattened().iter().all(|share| *share > 0.85), "{shares:?}");
}

#[test]
fn a_lasting_flood_does_not_become_usual() {
    let means_s = [0.5, 10.0].map(|task_s| {
        let mut site = Site::new(Work::Cpu(task_s), WORKER, LATER);
        site.run(5.0, 0.2, Work::Cpu(0.02));
        site.start_workers();
        site.run(900.0, 0.2, Work::Cpu(0.02));
        site.run(200.0, 0.2, Work::Cpu(0.02)).mean_page_s()
    });
    assert!(means_s.iter().all(|mean_s| *mean_s < 0.1), "{means_s:?}");
}
