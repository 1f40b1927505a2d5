//! Learns from answers and overdue requests: the usual times, the safe load, and whether there is an overload.

use super::congestion::Congestion;
use super::flow::FlowKey;
use super::usual_time::{Trust, UsualTime};
use super::{Id, PATIENCE_S, Run, Scheduler};

/// Without a quick request for this long, a site has no canaries.
const CANARY_GAP_S: f64 = 4.0;

impl Scheduler {
    /// The application has begun its response.
    pub fn answer(&mut self, now_s: f64, id: Id) {
        self.vote_if_overdue(now_s, id);
        let Some(request) = self.requests.get_mut(&id) else {
            return;
        };
        let Some(run) = &mut request.run else { return };
        run.answered_s = Some(now_s);
        let run = *run;
        let key = request.flow.clone();

        let took_s = now_s - run.started_s;
        let usual = self.flows[&key].usual;
        if self.may_vote(now_s, &key) {
            self.throughput.add(now_s, usual.mean_s().unwrap_or_default());
        }
        let is_in_time = took_s <= usual.overdue_after_s();
        if is_in_time && !self.flows[&key].is_quick() {
            self.slow_answered_s = now_s;
        }
        if is_in_time {
            self.note_timely_answer(now_s, &key, run);
        } else if run.has_voted {
            self.note_overdue_answer(now_s, &key, run);
        }
        if self.limit.may_keep_more_ready() {
            self.limit
                .keep_ready(self.count_overtaken(now_s, run).unwrap_or_default());
        }
        let trust = self.weigh_answer(now_s, &key, run);
        self.flow_mut(&key).usual.learn(now_s, took_s, trust);
    }

    /// Whether quick requests come, which would show an overload at once.
    pub(super) fn has_canaries(&self, now_s: f64) -> bool {
        now_s - self.canary_s < CANARY_GAP_S
    }

    /// A slow page would show an overload too late, so it votes only if no quick one does.
    fn may_vote(&self, now_s: f64, key: &FlowKey) -> bool {
        let flow = &self.flows[key];
        flow.is_quick() || (flow.usual.mean_s().is_some() && !self.has_canaries(now_s))
    }

    /// A wait inside the application must not become the norm.
    fn weigh_answer(&self, now_s: f64, key: &FlowKey, run: Run) -> Trust {
        let is_long = now_s - run.started_s > PATIENCE_S;
        let is_at_capacity = self.waiting > 0 && self.may_vote(now_s, key) && self.limit.was_cut_recently(now_s);
        let is_stall = self.congestion.has_delay() && !self.congestion.suspects_load();
        match () {
            // Without a vote, its usual time only predicts its ends.
            () if !self.may_vote(now_s, key) && !is_stall => Trust::Partial,
            () if self.congestion.is_overloaded(now_s) => Trust::None,
            () if is_long && run.is_slow_alone => Trust::Full,
            () if (is_long && run.has_voted) || is_at_capacity || self.congestion.has_delay() => Trust::None,
            () => Trust::Partial,
        }
    }

    fn note_timely_answer(&mut self, now_s: f64, key: &FlowKey, run: Run) {
        let flow = self.flow_mut(key);
        flow.in_time_started_s = flow.in_time_started_s.max(run.started_s);
        if self.may_vote(now_s, key) {
            self.in_time_started_s = self.in_time_started_s.max(run.started_s);
            self.congestion.note_in_time(now_s, key, run.started_s);
        }
        if !self.flows[key].is_quick() {
            return;
        }
        let elapsed_s = now_s - std::mem::replace(&mut self.canary_s, now_s);
        if run.load.ending > 0
            && !self.congestion.has_delay()
            && let Some(overtaken) = self.count_overtaken(now_s, run)
        {
            // Some threads stay free, because a server does not spread its requests evenly.
            let margin = (run.load.ending - 1).min(overtaken / 4);
            self.limit.note_safe(now_s, elapsed_s, overtaken - margin);
        }
    }

    /// Counts the running requests that began before this one.  They were not in a queue before it, so the application
    /// has more threads than that.  Returns None if one of them is quick, and may wait in another process that is full.
    fn count_overtaken(&self, now_s: f64, run: Run) -> Option<usize> {
        let mut count = 0;
        for (_, flow) in self.active_flows() {
            for (_, started_s) in flow.running.range(..run.start_number) {
                if flow.is_quick() && now_s - started_s < PATIENCE_S {
                    return None;
                }
                count += 1;
            }
        }
        Some(count)
    }

    fn note_overdue_answer(&mut self, now_s: f64, key: &FlowKey, run: Run) {
        // Did it wait for the thread of a slow request?  In a stall, those are overdue too.
        if self.flows[key].is_quick() && self.slow_answered_s > run.started_s + self.flows[key].usual.overdue_after_s()
        {
            let delay_s = now_s - run.started_s - self.flows[key].usual.mean_s().unwrap_or_default();
            self.limit.note_harm(now_s, delay_s);
        }
        let is_lasting = self.congestion.note_overdue_answer(now_s, run.started_s);
        if is_lasting && !self.is_load_to_blame(now_s, run) && !self.throughput.is_lately_high(now_s, self.waiting > 0)
        {
            self.forget_usual_times();
        }
    }

    /// Something that all pages need has become slower, and holding requests back would only hurt.
    fn forget_usual_times(&mut self) {
        for flow in self.flows.values_mut() {
            flow.usual = UsualTime::default();
        }
        self.congestion = Congestion::default();
        self.canary_s = f64::NEG_INFINITY;
        self.limit.forget_cuts();
    }

    /// Whether the load can be why this request is overdue.  A flood puts more slow requests before it than usual, and
    /// a crowd raises the throughput.  A failover or a slower database does neither.
    fn is_load_to_blame(&self, now_s: f64, run: Run) -> bool {
        let took_s = now_s - run.started_s;
        let is_chance = self.limit.may_be_chance(run.load.slow) && !self.congestion.is_overloaded(now_s);
        let is_unusual = !self.limit.is_usual(run.load.slow) && !is_chance;
        is_unusual
            || self
                .throughput
                .has_been_high(run.earlier_work_s, took_s, self.waiting > 0)
    }

    pub(super) fn vote_if_overdue(&mut self, now_s: f64, id: Id) {
        let Some(request) = self.requests.get(&id) else { return };
        let Some(run) = request.run.filter(|run| run.answered_s.is_none()) else {
            return;
        };
        let flow = &self.flows[&request.flow];
        let overdue_s = run.started_s + flow.usual.overdue_after_s();
        if run.has_voted {
            let is_slow_alone =
                run.is_slow_alone || (self.in_time_started_s > overdue_s && now_s < overdue_s + PATIENCE_S);
            self.request_mut(id).run = Some(Run { is_slow_alone, ..run });
            return self.congestion.note_still_overdue(now_s);
        }
        if now_s <= overdue_s || !self.may_vote(now_s, &request.flow) {
            return;
        }
        if flow.is_quick() {
            self.canary_s = now_s;
        }
        let blamed_load = self.is_load_to_blame(now_s, run).then_some(run.load.slow);
        self.congestion
            .note_overdue(now_s, &request.flow, run.started_s, blamed_load);
        self.request_mut(id).run = Some(Run { has_voted: true, ..run });
    }
}
