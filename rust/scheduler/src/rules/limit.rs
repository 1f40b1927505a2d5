//! How many requests of one class may run at once.
//!
//! The limit grows while requests wait for it and nothing is overdue.  It is cut to a little less than the load at
//! which requests became overdue.  A cut that does not shorten the delay is taken back.

use std::ops::{Index, IndexMut};

/// Quick and slow requests have a limit each.  Quick ones may queue inside the application for a moment, which keeps it
/// busy.  Slow ones must leave threads free, because everybody would wait for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    Quick,
    Slow,
}

pub const CLASSES: [Class; 2] = [Class::Quick, Class::Slow];

#[derive(Clone, Copy, Default, Debug)]
pub struct ByClass<T>(pub [T; 2]);

impl<T> Index<Class> for ByClass<T> {
    type Output = T;

    fn index(&self, class: Class) -> &T {
        &self.0[class as usize]
    }
}

impl<T> IndexMut<Class> for ByClass<T> {
    fn index_mut(&mut self, class: Class) -> &mut T {
        &mut self.0[class as usize]
    }
}

/// With this limit, one slow page gets 12 slots.  A pool of 15 connections, a common default, then has some left.
pub const FIRST_LIMIT: f64 = 15.0;
const FIRST_SAFE_LOAD: usize = 12;
const HIGHEST_LIMIT: f64 = 10_000.0;
const CUT_FACTOR: f64 = 0.9;
/// A load is low up to this share of the load at which the episode began.
const LOW_LOAD: f64 = 0.6;
/// What the load has shown is remembered for between one and two such periods.
const MEMORY_S: f64 = 300.0;
/// Cuts that follow each other within this time belong to one episode.
const EPISODE_GAP_S: f64 = 3.0;
/// After visitors were delayed, the limit stays at the proven load for this many times their delay.
const PAUSE_PER_DELAY: f64 = 100.0;
const LONGEST_PAUSE_S: f64 = 300.0;
/// A class that has had no queue for this long is not flooded.
const CALM_S: f64 = 3.0;

/// The highest value of the last minutes.
#[derive(Default, Debug)]
struct Peak {
    periods: [usize; 2],
    rotated_s: f64,
}

impl Peak {
    fn note(&mut self, now_s: f64, value: usize) {
        if now_s - self.rotated_s > MEMORY_S {
            self.periods = [
                if now_s - self.rotated_s > 2.0 * MEMORY_S {
                    0
                } else {
                    self.periods[1]
                },
                0,
            ];
            self.rotated_s = now_s;
        }
        self.periods[1] = self.periods[1].max(value);
    }

    fn get(&self) -> usize {
        self.periods[0].max(self.periods[1])
    }
}

#[derive(Default, Debug)]
struct Mean {
    sum: f64,
    count: u32,
}

impl Mean {
    fn add(&mut self, value: f64) {
        self.sum += value;
        self.count += 1;
    }

    fn get(&self, least_count: u32) -> Option<f64> {
        (self.count >= least_count).then(|| self.sum / f64::from(self.count))
    }
}

/// A series of cuts, and whether they help.
#[derive(Debug)]
struct Episode {
    began_s: f64,
    last_overdue_s: f64,
    limit_before: f64,
    first_load: usize,
    /// Of both classes, because a flow may change its class in an overload.
    first_total_load: usize,
    delay_at_first_load: Mean,
    delay_at_low_load: Mean,
}

#[derive(Debug)]
pub struct Limit {
    requests: f64,
    lowest: f64,
    /// The highest load.
    used: Peak,
    /// The highest load at which a request was answered promptly.
    proven: Peak,
    /// The same since the last cut.  The limit returns to it quickly.
    safe_peak: usize,
    episode: Option<Episode>,
    last_cut_s: f64,
    last_queued_s: f64,
    /// Until then, the load may not rise above what is proven.
    paused_until_s: f64,
}

impl Limit {
    pub fn new(class: Class) -> Self {
        Self {
            requests: FIRST_LIMIT,
            lowest: if class == Class::Quick { 4.0 } else { 1.0 },
            used: Peak::default(),
            proven: Peak::default(),
            safe_peak: 0,
            episode: None,
            last_cut_s: f64::NEG_INFINITY,
            last_queued_s: f64::NEG_INFINITY,
            paused_until_s: f64::NEG_INFINITY,
        }
    }

    pub fn get(&self) -> usize {
        self.requests as usize
    }

    /// Whether the application has lately been seen to reach its capacity.
    pub fn is_measured(&self, now_s: f64) -> bool {
        now_s - self.last_cut_s < MEMORY_S
    }

    /// Whether this load can be the cause of a delay.  `had_queue`: more requests wanted to run.
    pub fn may_cause_delay(&self, load: usize, had_queue: bool) -> bool {
        load as f64 > self.lowest && (had_queue || load > self.proven.get())
    }

    /// Whether this load is well below the one at which requests have lately become overdue.
    pub fn is_light(&self, now_s: f64, load: usize) -> bool {
        self.episode
            .as_ref()
            .is_some_and(|episode| self.is_measured(now_s) && load as f64 <= LOW_LOAD * episode.first_load as f64)
    }

    /// Whether cuts have left only this load, which is the lowest.
    pub fn is_cut_to(&self, now_s: f64, load: usize) -> bool {
        self.is_measured(now_s) && self.requests <= self.lowest && load as f64 <= self.lowest
    }

    pub fn proven_load(&self) -> usize {
        self.proven.get().max(self.safe_peak)
    }

    /// Returns how many requests may stay for long: the application is known to have a thread beside them.
    pub fn safe_load(&self) -> usize {
        let assumed = if self.episode.is_some() && self.lowest < FIRST_LIMIT {
            0
        } else {
            self.safe_peak.max(FIRST_SAFE_LOAD)
        };
        self.proven.get().max(assumed)
    }

    pub fn safe_peak(&self) -> usize {
        self.safe_peak
    }

    /// Takes over what an earlier scheduler has seen.
    pub fn restore_safe_peak(&mut self, safe_peak: usize) {
        self.safe_peak = safe_peak;
    }

    /// A quiet site keeps the first limit at least, and takes no pause.
    pub fn note_quiet(&mut self, is_quiet: bool) {
        self.lowest = if is_quiet { FIRST_LIMIT } else { 1.0 };
        self.requests = self.requests.max(self.lowest);
        if is_quiet {
            self.paused_until_s = f64::NEG_INFINITY;
        }
    }

    pub fn has_had_queue(&self, now_s: f64) -> bool {
        now_s - self.last_queued_s <= CALM_S
    }

    pub fn note_harmless(&mut self, now_s: f64, load: usize) {
        self.proven.note(now_s, load);
        self.safe_peak = self.safe_peak.max(load);
    }

    /// Follows the load at each tick.  Room that nobody uses is given up, so that a flood can't take it at once.
    pub fn note_load(&mut self, now_s: f64, load: usize, has_queue: bool) {
        self.used.note(now_s, load);
        self.requests = self.requests.min(FIRST_LIMIT.max(2.0 * self.used.get() as f64));
        if has_queue {
            self.last_queued_s = now_s;
        } else if !self.has_had_queue(now_s) {
            self.paused_until_s = f64::NEG_INFINITY;
        }
    }

    pub fn grow(&mut self, now_s: f64, load: usize, more: f64) {
        if now_s >= self.paused_until_s || load < self.proven.get() {
            self.requests = (self.requests + more).min(HIGHEST_LIMIT);
        }
    }

    /// Requests were overdue beside this load.
    pub fn cut(&mut self, now_s: f64, load: usize, total_load: usize) {
        match &mut self.episode {
            Some(episode) if now_s - episode.last_overdue_s < EPISODE_GAP_S => episode.last_overdue_s = now_s,
            _ => {
                // The proven load falls by a tenth, or to just below this load, but at most by a fifth.
                let proven = (self.proven.get() as f64 * CUT_FACTOR).ceil() as usize;
                self.proven.periods = [0, proven.min(load - 1).max((proven as f64 * CUT_FACTOR) as usize)];
                self.episode = Some(Episode {
                    began_s: now_s,
                    last_overdue_s: now_s,
                    limit_before: self.requests,
                    first_load: load,
                    first_total_load: total_load,
                    delay_at_first_load: Mean::default(),
                    delay_at_low_load: Mean::default(),
                });
            }
        }
        self.requests = self.requests.min((CUT_FACTOR * load as f64).floor().max(self.lowest));
        self.last_cut_s = now_s;
        self.safe_peak = self.safe_peak.min(self.get());
    }

    pub fn revert_cuts(&mut self) {
        if let Some(episode) = self.episode.take() {
            self.requests = episode.limit_before;
        }
        self.last_cut_s = f64::NEG_INFINITY;
        self.paused_until_s = f64::NEG_INFINITY;
    }

    /// A visitor was hurt, who would not have been at `safe_load`.
    pub fn note_harm(&mut self, now_s: f64, started_s: f64, safe_load: usize, delay_s: f64) {
        if self
            .episode
            .as_ref()
            .is_some_and(|episode| started_s < episode.last_overdue_s + EPISODE_GAP_S)
        {
            self.requests = self.requests.min((safe_load as f64).max(self.lowest));
            self.proven.periods = self.proven.periods.map(|proven| proven.min(safe_load));
            self.paused_until_s = self
                .paused_until_s
                .max(now_s + LONGEST_PAUSE_S.min(PAUSE_PER_DELAY * delay_s));
        }
    }

    /// Takes the delay of an overdue answer.  Returns true if the cuts have proved useless, and are taken back.
    pub fn note_delay(&mut self, started_s: f64, total_load: usize, delay_s: f64, may_have_queued: bool) -> bool {
        let Some(episode) = self
            .episode
            .as_mut()
            .filter(|episode| started_s < episode.last_overdue_s + EPISODE_GAP_S)
        else {
            return false;
        };
        let share = total_load as f64 / episode.first_total_load as f64;
        if share > 0.8 {
            episode.delay_at_first_load.add(delay_s);
        } else if share <= LOW_LOAD && started_s > episode.began_s {
            episode
                .delay_at_low_load
                .add(if may_have_queued { 0.0 } else { delay_s });
        }
        let both_means = episode.delay_at_first_load.get(1).zip(episode.delay_at_low_load.get(8));
        let is_useless =
            both_means.is_some_and(|(first_delay_s, low_load_delay_s)| low_load_delay_s >= 0.8 * first_delay_s);
        if is_useless {
            self.revert_cuts();
        }
        is_useless
    }
}
