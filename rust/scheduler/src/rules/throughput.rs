//! Measures how much the application does.  Each answer counts with its page's usual time, as seconds of work.

use super::fading_sum::FadingSum;

/// An application with a queue keeps a thread busy at least for this share of the time.
const LEAST_WITH_QUEUE: f64 = 0.5;

#[derive(Default, Debug)]
pub struct Throughput {
    total_s: f64,
    recent: FadingSum,
    /// The rate when no request last waited or was overdue.
    calm_per_s: f64,
}

impl Throughput {
    pub fn add(&mut self, now_s: f64, work_s: f64) {
        self.total_s += work_s;
        self.recent.add(now_s, work_s);
    }

    pub fn total_s(&self) -> f64 {
        self.total_s
    }

    pub fn note_calm(&mut self, now_s: f64) {
        self.calm_per_s = self.recent.per_s(now_s);
    }

    pub fn is_usually_low(&self) -> bool {
        self.calm_per_s < LEAST_WITH_QUEUE
    }

    /// Whether it has been above the usual in the `elapsed_s` since the total was `earlier_total_s`.
    pub fn has_been_high(&self, earlier_total_s: f64, elapsed_s: f64, is_throttled: bool) -> bool {
        self.is_high((self.total_s - earlier_total_s) / elapsed_s, is_throttled)
    }

    /// The same for the last few seconds.
    pub fn is_lately_high(&self, now_s: f64, is_throttled: bool) -> bool {
        self.is_high(self.recent.per_s(now_s), is_throttled)
    }

    /// An application that has only become slower does as much as before, unless requests have to wait for it.
    fn is_high(&self, per_s: f64, is_throttled: bool) -> bool {
        let margin = if is_throttled { 1.0 } else { 1.5 };
        per_s > LEAST_WITH_QUEUE.max(margin * self.calm_per_s)
    }
}
