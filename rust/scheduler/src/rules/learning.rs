//! Turns answers and overdue requests into votes and usual times.

use super::capacity::Load;
use super::flow::FlowKey;
use super::limit::{ByClass, Class, FIRST_LIMIT};
use super::tally::Share;
use super::usual_time::{Trust, UsualTime};
use super::{Id, PATIENCE_S, Request, Run, Scheduler, Verdict};

/// A site is quiet if it gives fewer timely answers a second.
const QUIET_ANSWERS_PER_S: f64 = 1.0;
/// On a quiet site, a flow with more running requests is taken for long polls or a slow page.
const MOST_OF_A_VICTIM: usize = 2;

impl Scheduler {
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
        self.answers.add(now_s, 1.0);
        if self.waiting == 0 {
            self.calm_per_s = self.answers.per_s(now_s);
        }
        let usual = &self.flows[&key].usual;
        let delay_s = took_s - usual.mean_s().unwrap_or(took_s);
        let is_overdue = usual.overdue_after_s().map(|overdue_after_s| took_s > overdue_after_s);
        let is_prompt = usual.is_prompt(took_s);
        let may_vote = self.may_vote(now_s, &key);
        if is_prompt && may_vote {
            self.capacity
                .note_prompt_answer(now_s, run.load, self.flows[&key].is_usually_quick());
        }
        if let Some(is_overdue) = is_overdue.filter(|_| may_vote && !run.has_voted_overdue) {
            self.vote(now_s, &key, run, is_overdue);
        }
        if is_overdue == Some(true) && (may_vote || run.has_voted_overdue) {
            let slow_flows = self
                .active
                .iter()
                .map(|key| &self.flows[key])
                .filter(|flow| !flow.is_usually_quick());
            let slowest_s = slow_flows
                .map(|flow| flow.usual_duration_s().unwrap_or(f64::INFINITY))
                .fold(0.0, f64::max);
            // One of a server's processes can have a queue even at a low load.
            let may_have_queued = delay_s < run.load.work_s / 2.0 && self.keeps_throughput(now_s);
            self.capacity
                .note_delay(now_s, run.started_s, run.load, delay_s, slowest_s, may_have_queued);
        }
        self.note_cost(&key, client, run, took_s);
        let usual_s = self.flows[&key].usual.mean_s().unwrap_or(took_s);
        let is_lightest = self
            .lightest_answer
            .is_none_or(|(answered_s, lightest_s)| usual_s <= lightest_s || now_s - answered_s > PATIENCE_S / 2.0);
        if is_lightest && self.heaviest.as_ref() != Some(&key) {
            self.lightest_answer = Some((now_s, usual_s));
        }
        if took_s <= PATIENCE_S {
            self.timely_answers.add(now_s, 1.0);
        }
        self.learn_usual_time(
            now_s,
            &key,
            run,
            is_overdue == Some(true),
            may_vote || run.has_voted_overdue,
        );
        let flow = self.flow_mut(&key);
        if is_prompt {
            flow.last_prompt_s = now_s;
        }
        if is_overdue != Some(true) {
            flow.in_time_started_s = flow.in_time_started_s.max(run.started_s);
            flow.last_in_time_s = now_s;
        }
    }

    fn learn_usual_time(&mut self, now_s: f64, key: &FlowKey, run: Run, is_overdue: bool, is_voter: bool) {
        let took_s = now_s - run.started_s;
        let mut load = run.load;
        if is_overdue {
            // Its thread may also have gone to a request that started a moment later.
            load.work_s = load.work_s.max(self.measure_load().work_s);
        }
        let mut trust = self
            .capacity
            .weigh_answer(now_s, run.started_s, load, is_overdue, is_voter);
        // The shortest requests end first, so a new page must learn from the longer ones too.
        let is_early =
            self.flows[key].usual.is_rough(now_s) && load.total() <= FIRST_LIMIT as usize && took_s <= PATIENCE_S;
        if self.is_quiet(now_s) && self.is_slow_by_itself(now_s, key) {
            trust = Trust::Full;
        } else if trust == Trust::Untrusted && (is_early || (self.is_throttled(now_s, key) && took_s <= PATIENCE_S)) {
            trust = Trust::Partial;
        }
        let flow = &self.flows[key];
        let is_crowded = flow.waited_s(now_s) > PATIENCE_S && flow.was_quick && took_s <= PATIENCE_S;
        if is_crowded && self.keeps_throughput(now_s) && !self.capacity.is_blameless(now_s) {
            // Otherwise the delays of a crowd that stays would become the norm, step by step.
            return;
        }
        let starts_anew =
            trust == Trust::Full && is_overdue && took_s > PATIENCE_S && self.capacity.is_blameless(now_s);
        let flow = self.flow_mut(key);
        if starts_anew {
            flow.usual = UsualTime::default();
        }
        flow.usual.learn(now_s, took_s, trust);
    }

    /// In a crowd, the application answers more than before.  If it answers less, its pages have become slower.
    fn keeps_throughput(&self, now_s: f64) -> bool {
        self.answers.per_s(now_s) >= self.calm_per_s
    }

    fn is_throttled(&self, now_s: f64, key: &FlowKey) -> bool {
        self.flows[key].waited_s(now_s) > PATIENCE_S && !self.keeps_throughput(now_s)
    }

    /// Returns the running requests that may be to blame if the next one is overdue.
    ///
    /// While requests are overdue, a quick page that is stuck is a victim, and does not add to the slow ones.
    pub(super) fn count_running_without_victims(&self, load: Load) -> ByClass<usize> {
        let mut running = load.running;
        if !self.capacity.is_congested() {
            return running;
        }
        for flow in self.active.iter().map(|key| &self.flows[key]) {
            if flow.class() == Class::Slow && flow.is_usually_quick() && !flow.has_no_answer() {
                running[Class::Slow] -= flow.running.len();
            }
        }
        running
    }

    /// On a quiet site, too few requests show whether there is an overload, and few would suffer from one.  So in
    /// doubt, the scheduler lets requests run.
    pub(super) fn is_quiet(&self, now_s: f64) -> bool {
        self.timely_answers.per_s(now_s) < QUIET_ANSWERS_PER_S
    }

    /// Whether its requests may take long for no fault of the load.
    fn is_slow_by_itself(&self, now_s: f64, key: &FlowKey) -> bool {
        let flow = &self.flows[key];
        flow.is_long_running() || (self.is_quiet(now_s) && flow.running.len() > MOST_OF_A_VICTIM)
    }

    fn may_vote(&self, now_s: f64, key: &FlowKey) -> bool {
        let is_alone = self.others_voted_s.is_none_or(|voted_s| now_s - voted_s > PATIENCE_S);
        (is_alone || self.heaviest.as_ref() != Some(key)) && !self.is_slow_by_itself(now_s, key)
    }

    fn vote(&mut self, now_s: f64, key: &FlowKey, run: Run, is_overdue: bool) {
        if self.heaviest.as_ref() != Some(key) {
            self.others_voted_s = Some(now_s);
        }
        if self.flows[key].is_usually_quick() {
            self.quick_voted_s = Some(now_s);
        }
        if is_overdue {
            self.capacity.vote_overdue(now_s, key, run.started_s, run.load);
        } else {
            self.capacity.vote_in_time(now_s, key, run.started_s);
        }
    }

    /// Lets overdue requests vote, and counts and refuses the delayed ones.  Returns whether such a voter still runs.
    pub(super) fn check_open_requests(&mut self, now_s: f64, elapsed_s: f64) -> bool {
        let mut has_overdue = false;
        for id in self.requests.keys().copied().collect::<Vec<Id>>() {
            let request = &self.requests[&id];
            let key = request.flow.clone();
            let open = Share {
                running_s: elapsed_s,
                ..Share::default()
            };
            if request.run.is_some() {
                self.tally.current(now_s).add(&key.page, request.client, open);
            }
            let run = request.run;
            let is_expired = self.is_expired(now_s, request);
            if !request.is_late && self.measure_delay_s(now_s, request) > PATIENCE_S {
                self.request_mut(id).is_late = true;
                self.tally.current(now_s).late += 1;
                self.count_as_hurt(now_s, id);
            }
            match run {
                None if is_expired => {
                    let hangs = self.flows[&key].has_slowed_down() && !self.capacity.is_congested();
                    self.refuse(now_s, id, if hangs { Verdict::TimeOut } else { Verdict::Refuse });
                }
                Some(run)
                    if run.answered_s.is_none()
                        && self.heaviest.as_ref() != Some(&key)
                        && !self.is_slow_by_itself(now_s, &key) =>
                {
                    let overdue_after_s = self.flows[&key].usual.overdue_after_s().unwrap_or(f64::INFINITY);
                    let is_overdue = now_s - run.started_s > overdue_after_s;
                    has_overdue |= is_overdue;
                    if is_overdue && !run.has_voted_overdue {
                        self.request_mut(id).run = Some(Run {
                            has_voted_overdue: true,
                            ..run
                        });
                        self.vote(now_s, &key, run, true);
                    }
                }
                _ => {}
            }
        }
        has_overdue
    }
}
