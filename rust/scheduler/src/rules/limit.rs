//! How many slots there are.
//!
//! Like TCP's window, the limit rises quickly to what is known to be safe, is cut in an overload, and shrinks while
//! nobody uses it.

/// Until an overload shows otherwise.  A pool of 15 connections, a common default, then has some left.
const ASSUMED_SAFE: f64 = 12.0;
/// A burst of this many requests need not wait for the ramp.
const MOST_READY: f64 = 8.0;
/// Slots a second.  An overdue request stops the ramp soon after the threads run out.
const RAMP_PER_S: f64 = 10.0;
/// The same on a quiet site, and after a cut.
const QUIET_RAMP_PER_S: f64 = 30.0;
const CAREFUL_PER_S: f64 = 1.0;
const HIGHEST: f64 = 10_000.0;
const CUT_FACTOR: f64 = 0.8;
/// For how long a cut is remembered, and the time in which unused slots go.
const MEMORY_S: f64 = 300.0;
/// After visitors were delayed by a second, no higher load is tried for this long.  It grows with the delay's square.
const PAUSE_S: f64 = 50.0;
const LONGEST_PAUSE_S: f64 = 3600.0;
const USUAL_WITHIN_S: f64 = 30.0;

#[derive(Debug)]
pub struct Limit {
    slots: f64,
    /// This many slots stay when nobody uses them.
    ready: f64,
    safe: f64,
    /// The mean number of slow requests while none waits or is overdue, and for how long that has been measured.
    usual_load: f64,
    calm_s: f64,
    cut_s: f64,
    paused_until_s: f64,
}

impl Limit {
    pub fn new(safe_load: usize) -> Self {
        Self {
            slots: 1.0,
            ready: 1.0,
            safe: ASSUMED_SAFE.max(safe_load as f64),
            usual_load: 0.0,
            calm_s: 1.0,
            cut_s: f64::NEG_INFINITY,
            paused_until_s: f64::NEG_INFINITY,
        }
    }

    pub fn slots(&self) -> usize {
        self.slots as usize
    }

    pub fn safe_load(&self) -> usize {
        self.safe as usize
    }

    pub fn is_usual(&self, load: usize) -> bool {
        load as f64 <= self.highest_usual()
    }

    /// Independent arrivals make the load vary, with a standard deviation of the mean's square root.
    pub fn may_be_chance(&self, load: usize) -> bool {
        load as f64 <= 1.0 + self.usual_load + 2.0 * self.usual_load.sqrt()
    }

    fn highest_usual(&self) -> f64 {
        1.0 + 1.25 * self.usual_load
    }

    pub fn is_paused(&self, now_s: f64) -> bool {
        now_s < self.paused_until_s
    }

    pub fn was_cut_recently(&self, now_s: f64) -> bool {
        now_s - self.cut_s < MEMORY_S
    }

    /// Takes a time in which no request has waited or was overdue.
    pub fn note_calm(&mut self, now_s: f64, elapsed_s: f64, load: usize) {
        self.calm_s = USUAL_WITHIN_S.min(self.calm_s + elapsed_s);
        self.usual_load += (load as f64 - self.usual_load) * elapsed_s / self.calm_s;
        self.slots -= (self.slots - self.ready.max(2.0 * load as f64)).max(0.0) * elapsed_s / MEMORY_S;
        if !self.was_cut_recently(now_s) {
            self.safe = self.safe.max(ASSUMED_SAFE);
        }
    }

    /// A request was answered while `load` earlier ones ran.  That may have been luck, so the limit follows in steps.
    pub fn note_safe(&mut self, now_s: f64, elapsed_s: f64, load: usize) {
        if load as f64 > self.slots && !self.is_paused(now_s) {
            self.raise((load as f64 - self.slots).min((RAMP_PER_S * elapsed_s).max(1.0)));
        }
    }

    pub fn may_keep_more_ready(&self) -> bool {
        self.ready < MOST_READY
    }

    /// A request was answered while `load` earlier ones ran.  With two workers, that is never more than one.
    pub fn keep_ready(&mut self, load: usize) {
        self.ready = self.ready.max(load as f64).min(MOST_READY);
    }

    fn raise(&mut self, more: f64) {
        self.slots = (self.slots + more).min(HIGHEST);
        self.safe = self.safe.max(self.slots);
    }

    /// Raises the limit towards the safe load, more slowly until the application has shown more than two workers.
    pub fn ramp_to_safe(&mut self, elapsed_s: f64) {
        let per_s = self.slots.max(RAMP_PER_S * self.ready.min(3.0));
        self.slots = (self.slots + per_s * elapsed_s).min(self.safe);
    }

    /// Tries more than is known to be safe.
    pub fn probe(&mut self, now_s: f64, elapsed_s: f64, is_quiet: bool) {
        if !self.is_paused(now_s) {
            let per_s = if self.was_cut_recently(now_s) {
                CAREFUL_PER_S
            } else if is_quiet {
                QUIET_RAMP_PER_S
            } else {
                RAMP_PER_S
            };
            self.raise(per_s * elapsed_s);
        }
    }

    /// An overload has begun while `load` slow requests ran.  If that is their usual number, they are not its cause.
    pub fn cut(&mut self, now_s: f64, load: usize) {
        if !self.is_usual(load) {
            self.slots = self.slots.min((CUT_FACTOR * load as f64).max(self.highest_usual()));
            self.safe = self.slots;
            self.cut_s = now_s;
        }
    }

    /// A canary has waited this long inside the application.  If that has led to a cut, a pause follows.
    pub fn note_harm(&mut self, now_s: f64, delay_s: f64) {
        if now_s - self.cut_s <= delay_s + 1.0 {
            let pause_s = LONGEST_PAUSE_S.min(PAUSE_S * delay_s * delay_s);
            self.paused_until_s = self.paused_until_s.max(now_s + pause_s);
        }
    }

    pub fn forget_cuts(&mut self) {
        self.safe = self.safe.max(ASSUMED_SAFE);
        self.cut_s = f64::NEG_INFINITY;
        self.paused_until_s = f64::NEG_INFINITY;
    }
}
