//! Lets pages go before background workers. Every client that is not known as a worker is a page.
//!
//! Rules
//! - Workers may hold the pool's whole size. The pool then has *spare* servers beyond that, which
//!   only pages cause to be opened. A share of the size would slow workers on a site without pages,
//!   and could deadlock tasks that need two connections.
//! - A free server goes to a waiting page first.
//! - Beside pages, workers have a *slow start*: a few servers at first, and twice as many each
//!   second in which pages stay fast. No limit can take back a server whose statement runs.
//! - While pages take much longer than usual, the number of the workers' servers is halved again
//!   and again. It grows by one while they don't. If pages stay slow although workers have only
//!   their lane, no limit can help, and that duration becomes the usual one.
//! - Workers always have one *lane*, which goes before pages and ignores that limit. It is free
//!   again when its server is checked in, or after a while: that worker may be waiting for
//!   another one.
//! - A worker's wait for a busy server counts only from the last grant to any worker, and not while
//!   the limit holds it back.

use std::collections::BTreeMap;

use super::{NodeId, Pool, ServerId};

/// A pool has one spare server for this many of its size, rounded up.
const SIZE_PER_SPARE: usize = 10;
/// The slow start allows this many servers, or twice as many as workers have lately held.
const SLOW_START_SERVERS: usize = 4;
/// How long they must hold that many before the number is doubled.
const SLOW_START_STEP_S: f64 = 1.0;
/// The lane is free again after this long for each server that workers hold. A fixed time would let
/// long statements pile up.
const LANE_S: f64 = 2.0;
/// Pages are judged by the mean of a window. It lasts at least this long, and has either enough
/// transactions or enough of their time.
const WINDOW_S: f64 = 0.5;
const WINDOW_TRANSACTIONS: u32 = 20;
const WINDOW_TOTAL_S: f64 = 2.0;
/// A longer transaction counts as this long, so that one report or session can't decide.
const LONGEST_SAMPLE_S: f64 = 1.0;
/// Pages are slow if their mean exceeds the usual one by this factor, plus the margin.
const SLOW_FACTOR: f64 = 3.0;
const SLOW_MARGIN_S: f64 = 0.005;
/// The most that counts as usual if workers have been busy since the pool's start.
const ASSUMED_USUAL_S: f64 = 0.02;
/// The weight of one window in the pages' long average.
const AVERAGE_WEIGHT: f64 = 0.02;
/// A server that a worker has held for longer is taken for an idle session, and not blamed.
const BLAMED_FOR_S: f64 = 300.0;
/// The limit stays for this many windows without blame, so that the usual duration can settle.
const LEARNING_WINDOWS: u32 = 12;
/// The limit is lifted when no window has ended for this long.
const NO_PAGES_S: f64 = 10.0;

/// The pages' transactions since the last verdict.
#[derive(Debug, Default)]
struct PageWindow {
    since_s: f64,
    transactions: u32,
    total_s: f64,
    /// The most servers that workers have held at once.
    worker_peak: usize,
    /// Workers have held a server that a limit could have denied them.
    is_blamed: bool,
}

/// The pages' transactions since workers have reached the slow start's number of servers.
#[derive(Debug)]
struct Stage {
    until_s: f64,
    transactions: u32,
    total_s: f64,
}

#[derive(Debug)]
struct HeldServer {
    node: NodeId,
    /// Until when it may be blamed for slow pages. One that came through the lane never is.
    blamed_until_s: f64,
}

/// The servers that workers hold, and how many they may hold.
#[derive(Debug, Default)]
pub(super) struct WorkerShare {
    held: BTreeMap<ServerId, HeldServer>,
    /// The server in the lane, and when the lane is free again at the latest.
    lane: Option<(ServerId, f64)>,
    waits_count_from_s: Option<f64>,
    /// How many servers workers may hold while pages are slow.
    limit: Option<usize>,
    /// How many they may hold so far in the slow start. `None` without pages.
    slow_start: Option<usize>,
    stage: Option<Stage>,
    window: PageWindow,
    usual_s: Option<f64>,
    /// The long average of the pages' durations beside workers.
    average_s: f64,
    was_slow: bool,
    windows_since_blame: Option<u32>,
}

impl WorkerShare {
    pub(super) fn is_lane_free(&self) -> bool {
        self.lane.is_none()
    }

    pub(super) fn holds_servers(&self) -> bool {
        !self.held.is_empty()
    }

    /// How many more servers the limit, the slow start and the lane allow.
    pub(super) fn room(&self) -> usize {
        let most = self
            .limit
            .into_iter()
            .chain(self.slow_start)
            .min()
            .unwrap_or(usize::MAX);
        let below_limit = most.saturating_sub(self.held.len());
        below_limit.max(usize::from(self.is_lane_free()))
    }

    pub(super) fn wait_counts_from_s(&self, is_worker: bool, since_s: f64) -> f64 {
        let from_s = self.waits_count_from_s.filter(|_| is_worker);
        from_s.map_or(since_s, |at_s| at_s.max(since_s))
    }

    fn count_held_on(&self, node: NodeId) -> usize {
        self.held.values().filter(|held| held.node == node).count()
    }

    /// Notes a grant to a worker, who must get the next one before `timeout_s` are over.
    pub(super) fn on_granted(&mut self, server: ServerId, node: NodeId, now_s: f64, timeout_s: f64) {
        let is_blamed = !self.is_lane_free();
        let blamed_until_s = if is_blamed { now_s + BLAMED_FOR_S } else { now_s };
        self.held.insert(server, HeldServer { node, blamed_until_s });
        self.window.is_blamed |= is_blamed;
        let lane_s = (LANE_S * self.held.len() as f64).min(timeout_s / 2.0);
        self.lane.get_or_insert((server, now_s + lane_s));
        self.waits_count_from_s = Some(now_s);
        self.window.worker_peak = self.window.worker_peak.max(self.held.len());
        self.begin_stage(now_s);
    }

    fn begin_stage(&mut self, now_s: f64) {
        if self.slow_start.is_some_and(|servers| self.held.len() >= servers) {
            self.stage.get_or_insert(Stage {
                until_s: now_s + SLOW_START_STEP_S,
                transactions: 0,
                total_s: 0.0,
            });
        }
    }

    fn end_stage(&mut self, stage: &Stage) {
        let mean_s = stage.total_s / f64::from(stage.transactions.max(1));
        let is_slow = self
            .usual_s
            .is_some_and(|usual_s| is_slower_than_usual(mean_s, usual_s));
        if !is_slow && !self.was_slow {
            self.slow_start = self.slow_start.map(|servers| 2 * servers);
        }
    }

    /// Notes that a server is free or gone. Returns whether a worker held it.
    pub(super) fn on_released(&mut self, server: ServerId) -> bool {
        self.lane.take_if(|(in_lane, _)| *in_lane == server);
        self.held.remove(&server).is_some()
    }

    /// Notes that a page has returned the server for which it asked at `asked_s`.
    pub(super) fn on_page_done(&mut self, asked_s: f64, now_s: f64, size: usize) {
        let took_s = (now_s - asked_s).min(LONGEST_SAMPLE_S);
        if let Some(stage) = &mut self.stage {
            stage.transactions += 1;
            stage.total_s += took_s;
        }
        let window = &mut self.window;
        window.transactions += 1;
        window.total_s += took_s;
        let has_enough = window.transactions >= WINDOW_TRANSACTIONS || window.total_s >= WINDOW_TOTAL_S;
        if !has_enough || now_s < window.since_s + WINDOW_S {
            return;
        }
        let mean_s = window.total_s / f64::from(window.transactions);
        let next_window = PageWindow {
            since_s: now_s,
            worker_peak: self.held.len(),
            is_blamed: self.held.values().any(|held| now_s < held.blamed_until_s),
            ..PageWindow::default()
        };
        let ended = std::mem::replace(&mut self.window, next_window);
        self.windows_since_blame = if ended.is_blamed {
            Some(0)
        } else {
            self.windows_since_blame.map(|windows| windows.saturating_add(1))
        };
        // The first pages after a flood have waited in it.
        let may_blame_workers = matches!(self.windows_since_blame, Some(0 | 1));
        let is_learning = matches!(self.windows_since_blame, Some(2..LEARNING_WINDOWS));
        let usual_s = self.learn_usual_s(mean_s, may_blame_workers);
        let is_slow = is_slower_than_usual(mean_s, usual_s);
        let was_slow = std::mem::replace(&mut self.was_slow, is_slow);
        if is_slow && was_slow && ended.is_blamed {
            let servers = self.limit.unwrap_or(usize::MAX).min(ended.worker_peak);
            self.limit = Some((servers / 2).max(1));
        } else if !is_slow && !is_learning {
            self.limit = self.limit.map(|servers| servers + 1);
        }
        self.limit.take_if(|servers| *servers >= size);
        let allowance = SLOW_START_SERVERS.max(2 * ended.worker_peak);
        self.slow_start = Some(allowance.min(self.slow_start.unwrap_or(usize::MAX)));
    }

    /// Updates the pages' usual duration, and returns it.
    ///
    /// It rises only if workers can't be the cause, or it would follow a flood that grows slowly. It
    /// rises by about a quarter at most, so that a failover does not become usual. It falls by an
    /// eighth at most, and beside workers only with a long average. Otherwise it would approach the
    /// fastest window, and pages whose durations vary would always seem slow.
    fn learn_usual_s(&mut self, mean_s: f64, may_blame_workers: bool) -> f64 {
        let usual_s = match (may_blame_workers, self.usual_s) {
            (true, None) => mean_s.min(ASSUMED_USUAL_S),
            (true, Some(usual_s)) => {
                self.average_s += AVERAGE_WEIGHT * (mean_s - self.average_s);
                return *self.usual_s.insert(usual_s.min(self.average_s));
            }
            (false, None) => mean_s,
            (false, Some(usual_s)) => {
                usual_s + (mean_s - usual_s).min(usual_s + SLOW_MARGIN_S).max(-usual_s / 2.0) / 4.0
            }
        };
        self.average_s = usual_s;
        *self.usual_s.insert(usual_s)
    }

    pub(super) fn tick(&mut self, now_s: f64, size: usize) {
        if self.limit.is_some() && self.held.len() < size {
            self.waits_count_from_s = Some(now_s);
        }
        self.lane.take_if(|(_, until_s)| now_s >= *until_s);
        if now_s >= self.window.since_s + NO_PAGES_S {
            self.limit = None;
            self.slow_start = None;
        }
        if let Some(stage) = self.stage.take_if(|stage| now_s >= stage.until_s) {
            self.end_stage(&stage);
        }
        self.begin_stage(now_s);
    }

    pub(super) fn next_tick_s(&self) -> Option<f64> {
        let lifted_s = self.limit.map(|_| self.window.since_s + NO_PAGES_S);
        let lane_s = self.lane.map(|(_, until_s)| until_s);
        let stage_s = self.stage.as_ref().map(|stage| stage.until_s);
        [lifted_s, lane_s, stage_s].into_iter().flatten().reduce(f64::min)
    }
}

fn is_slower_than_usual(mean_s: f64, usual_s: f64) -> bool {
    mean_s > SLOW_FACTOR * usual_s + SLOW_MARGIN_S
}

impl Pool {
    /// How many more servers workers may get on this node.
    pub(super) fn room_for_workers(&self, node: NodeId) -> usize {
        let below_size = self.limits.size.saturating_sub(self.workers.count_held_on(node));
        below_size.min(self.workers.room())
    }

    /// How many servers the node may have, including the spare ones.
    pub(super) fn max_servers(&self, node: NodeId) -> usize {
        let size = self.limits.size;
        size.max(self.workers.count_held_on(node).min(size) + size.div_ceil(SIZE_PER_SPARE))
    }

    /// From when a client's wait counts, for its timeout and for alarms.
    pub fn wait_counts_from_s(&self, is_worker: bool, since_s: f64) -> f64 {
        self.workers.wait_counts_from_s(is_worker, since_s)
    }
}
