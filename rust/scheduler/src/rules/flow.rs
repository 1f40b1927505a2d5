//! A flow: the requests that share one queue, and what is known of them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use super::limit::Class;
use super::usual_time::UsualTime;
use super::{Id, PATIENCE_S};

/// A flow is slow if its requests hold a slot for longer than this.
pub const SLOW_S: f64 = 0.5;
/// After this wait, a growing queue serves its newest request first.
const STANDING_QUEUE_S: f64 = 0.5;
/// A visitor hardly notices this wait for a thread.
const MOMENT_S: f64 = 1.0;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FlowKey {
    pub page: Rc<str>,
    pub senders: Senders,
}

impl FlowKey {
    pub fn is_write(&self) -> bool {
        !["GET ", "HEAD ", "OPTIONS "]
            .iter()
            .any(|method| self.page.starts_with(method))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Senders {
    Visitors,
    /// The clients whose last request for this page took much longer than the other visitors'.
    Costly,
    /// One client that has many requests open.
    Busy(IpAddr),
}

/// A sum in which each addend fades within some seconds.
#[derive(Clone, Copy, Default, Debug)]
pub struct FadingSum<const WITHIN_S: u8 = 5> {
    sum: f64,
    added_s: f64,
}

impl<const WITHIN_S: u8> FadingSum<WITHIN_S> {
    pub fn add(&mut self, now_s: f64, addend: f64) {
        *self = Self {
            sum: self.at(now_s) + addend,
            added_s: now_s,
        };
    }

    pub fn at(self, now_s: f64) -> f64 {
        self.sum * ((self.added_s - now_s) / f64::from(WITHIN_S)).exp()
    }

    pub fn per_s(self, now_s: f64) -> f64 {
        self.at(now_s) / f64::from(WITHIN_S)
    }
}

#[derive(Default, Debug)]
pub struct Flow {
    /// When each waiting request arrived.  IDs rise with time.
    pub waiting: BTreeMap<Id, f64>,
    /// When each running request started, by its place in the order of all starts.
    pub running: BTreeMap<u64, f64>,
    pub usual: UsualTime,
    /// How long a response takes after its first byte.
    body_s: f64,
    pub arrivals: FadingSum,
    pub ends: FadingSum,
    recent_ends: FadingSum<1>,
    /// Arrivals less starts.  It stays near 0 for clients that wait for one answer before they ask again.
    pub surplus: FadingSum,
    /// When the latest request started that was answered in time.
    pub in_time_started_s: f64,
    pub last_in_time_s: f64,
    pub last_arrival_s: f64,
    /// When an answer last showed no sign of having waited inside the application.
    pub last_prompt_s: f64,
    /// How long the last requests have held their slots, whatever the cause.
    held_s: f64,
    /// The age of the median running request, at the last tick.
    age_s: f64,
    is_stuck: bool,
    /// Whether it has ever been known as a quick page.
    pub was_quick: bool,
    /// None until the first response has ended.
    usual_class: Option<Class>,
}

impl Flow {
    /// Returns a new flow that is taken for as quick or slow as this one, until it has an answer of its own.
    pub fn branch(&self) -> Self {
        let usual = if self.usual_class == Some(Class::Slow) {
            self.usual.clone()
        } else {
            UsualTime::default()
        };
        Self {
            usual,
            usual_class: self.usual_class,
            ..Self::default()
        }
    }

    /// Takes the times of a response that has ended.  The delays of the heaviest flow count as its own.
    pub fn note_end(&mut self, now_s: f64, held_s: f64, body_s: f64, is_heaviest: bool) {
        self.ends.add(now_s, 1.0);
        self.recent_ends.add(now_s, 1.0);
        let gain = if self.held_s > 0.0 { 0.25 } else { 1.0 };
        self.held_s += gain * (held_s - self.held_s);
        self.body_s += gain * (body_s - self.body_s);
        let usual_s = self.usual_duration_s().unwrap_or_default();
        // The shortest requests end first, so those that still run count too.
        let lately_s = self.expected_duration_s();
        let duration_s = if is_heaviest && (lately_s > 4.0 * usual_s || self.usual.has_few_samples()) {
            lately_s
        } else {
            usual_s
        };
        // A flow near the border must not change its class all the time.
        let border_s = if self.usual_class == Some(Class::Quick) {
            1.5 * SLOW_S
        } else {
            SLOW_S
        };
        // A flood that was held back is quick again only for that reason.
        let stays_slow = self.usual_class == Some(Class::Slow) && !self.was_quick && self.has_long_queue();
        self.usual_class = Some(if duration_s > border_s || stays_slow {
            Class::Slow
        } else {
            Class::Quick
        });
        self.was_quick |= self.is_usually_quick() && !self.usual.has_few_samples();
    }

    pub fn count_as_slow(&mut self) {
        self.usual_class = Some(Class::Slow);
    }

    pub fn usual_duration_s(&self) -> Option<f64> {
        self.usual.mean_s().map(|mean_s| mean_s + self.body_s)
    }

    /// Returns how long a request will hold its slot: as long as the last ones, or as the running ones already have.
    pub fn expected_duration_s(&self) -> f64 {
        self.held_s.max(self.age_s)
    }

    /// Whether nothing tells when its requests will end: it is new, or they take far longer than ever.
    pub fn is_unproven(&self) -> bool {
        self.usual_class.is_none() || self.is_stuck
    }

    /// Whether it always takes longer than a visitor would wait for a page, as a long poll or an export does.
    pub fn is_long_running(&self) -> bool {
        self.usual_duration_s() > Some(PATIENCE_S)
    }

    pub fn has_no_answer(&self) -> bool {
        self.usual.mean_s().is_none()
    }

    /// Whether a page that used to be quick is stuck or slow now.
    pub fn has_slowed_down(&self) -> bool {
        self.was_quick && (self.is_stuck || !self.is_usually_quick())
    }

    pub fn is_usually_quick(&self) -> bool {
        self.usual_class == Some(Class::Quick)
    }

    pub fn class(&self) -> Class {
        if self.is_usually_quick() && !self.is_stuck {
            Class::Quick
        } else {
            Class::Slow
        }
    }

    /// Returns the time for which its running requests have held their slots, roughly.
    pub fn weight(&self) -> f64 {
        self.running.len() as f64 * self.expected_duration_s()
    }

    /// Counts the running requests that should end within the next moment.
    pub fn count_ending(&self, now_s: f64) -> usize {
        let Some(usual_s) = self.usual_duration_s().filter(|_| !self.is_stuck) else {
            return 0;
        };
        let ages_s = self.running.values().map(|started_s| now_s - started_s);
        ages_s
            .take_while(|age_s| *age_s >= usual_s - MOMENT_S)
            .filter(|age_s| *age_s <= 1.25 * usual_s + MOMENT_S / 4.0)
            .count()
            .min(self.recent_ends.at(now_s).ceil() as usize)
    }

    pub fn reset_age(&mut self) {
        self.age_s = 0.0;
        self.is_stuck = false;
    }

    pub fn update_age(&mut self, now_s: f64) {
        self.age_s = self
            .running
            .values()
            .nth(self.running.len() / 2)
            .map_or(0.0, |started_s| now_s - started_s);
        let overdue_s = SLOW_S.max(2.0 * self.usual_duration_s().unwrap_or_default());
        self.is_stuck = self.age_s > overdue_s && now_s - self.last_in_time_s > SLOW_S;
    }

    pub fn waited_s(&self, now_s: f64) -> f64 {
        self.waiting.values().next().map_or(0.0, |arrived_s| now_s - arrived_s)
    }

    /// A short queue can be served with little risk.  A flood could not be served anyway.
    pub fn has_short_queue(&self) -> bool {
        2 * self.waiting.len() <= 3 * self.running.len()
    }

    pub fn has_long_queue(&self) -> bool {
        self.waiting.len() > 2 * self.running.len() + 2
    }

    pub fn is_flooded(&self, now_s: f64) -> bool {
        self.has_growing_queue(now_s) && now_s - self.last_arrival_s < 1.0
    }

    fn has_growing_queue(&self, now_s: f64) -> bool {
        self.surplus.at(now_s) > 2.0 + 0.05 * self.arrivals.at(now_s)
    }

    /// Whether the request that would start next is too late already.  Those of other flows may still be in time.
    pub fn is_next_late(&self, now_s: f64, senders: Senders) -> bool {
        self.is_usually_quick()
            && self
                .choose_next(now_s, senders)
                .is_some_and(|id| now_s - self.waiting[&id] > 0.8 * PATIENCE_S)
    }

    /// Returns the waiting request to start next.
    ///
    /// That is the oldest, unless the queue stands.  Then the oldest would be answered too late, and so would each
    /// after it, whereas the newest still has a client who waits.  But a program that keeps a fixed number of requests
    /// open gets them in order, or some would never run.
    pub fn choose_next(&self, now_s: f64, senders: Senders) -> Option<Id> {
        let (oldest, arrived_s) = self.waiting.first_key_value()?;
        let (newest, _) = self.waiting.last_key_value()?;
        let waited_s = now_s - arrived_s;
        let is_growing = self.has_growing_queue(now_s);
        let is_hopeless = senders == Senders::Visitors
            && waited_s + self.usual.overdue_after_s().unwrap_or_default() > 0.8 * PATIENCE_S;
        let is_long = self.is_long_running() || (self.usual_class.is_none() && self.age_s > PATIENCE_S);
        let prefers_newest = !is_long && (is_hopeless || (is_growing && waited_s > STANDING_QUEUE_S));
        Some(if prefers_newest { *newest } else { *oldest })
    }
}
