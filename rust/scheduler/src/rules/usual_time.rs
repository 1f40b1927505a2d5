//! How long a page takes when the application is not overloaded.

/// The least delay that counts as overdue.  A busy computer causes smaller ones.
const LEAST_DELAY_S: f64 = 0.15;
/// With fewer answers, the estimate is a guess.
const FIRST_SAMPLES: u32 = 8;
/// The estimate follows a change within about this time, so an overload does not become the norm.
const MEMORY_S: f64 = 60.0;
const ROUGH_S: f64 = 3.0;
const FAST_GAIN: f64 = 0.125;

/// How far an answer that took longer than usual can be believed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trust {
    /// The load may be the cause.
    Untrusted,
    /// Nothing points to the load.
    Partial,
    /// The load is known not to be the cause.
    Full,
}

/// The mean and the deviation of the time to the first byte, as TCP keeps them for a round trip.
#[derive(Clone, Default, Debug)]
pub struct UsualTime {
    mean_s: f64,
    deviation_s: f64,
    samples: u32,
    first_sampled_s: f64,
    sampled_s: f64,
    was_overdue: bool,
}

impl UsualTime {
    pub fn has_few_samples(&self) -> bool {
        self.samples < FIRST_SAMPLES
    }

    pub fn is_rough(&self, now_s: f64) -> bool {
        self.samples < 4 * FIRST_SAMPLES && now_s - self.first_sampled_s < ROUGH_S
    }

    pub fn mean_s(&self) -> Option<f64> {
        (self.samples > 0).then_some(self.mean_s)
    }

    /// Whether an answer shows no sign of having waited inside the application.
    pub fn is_prompt(&self, took_s: f64) -> bool {
        self.samples == 0 || took_s <= self.mean_s + self.deviation_s / 2.0 + LEAST_DELAY_S / 3.0
    }

    /// Returns after how long an answer is overdue.
    pub fn overdue_after_s(&self) -> Option<f64> {
        self.mean_s()
            .map(|mean_s| mean_s + 2.0 * self.deviation_s + LEAST_DELAY_S.max(mean_s / 4.0))
    }

    pub fn learn(&mut self, now_s: f64, took_s: f64, trust: Trust) {
        let elapsed_s = now_s - std::mem::replace(&mut self.sampled_s, now_s);
        let Some(overdue_after_s) = self.overdue_after_s() else {
            self.mean_s = took_s;
            self.samples = 1;
            self.first_sampled_s = now_s;
            return;
        };
        let is_overdue = took_s > overdue_after_s;
        let was_overdue = std::mem::replace(&mut self.was_overdue, is_overdue);
        let gain = match trust {
            // A new estimate takes an answer that is in time, with the least gain.
            Trust::Untrusted if self.has_few_samples() && !is_overdue => 0.0,
            Trust::Untrusted => return,
            // A single slow answer may be chance.
            Trust::Full if was_overdue => FAST_GAIN,
            Trust::Full | Trust::Partial => (elapsed_s / MEMORY_S).min(FAST_GAIN),
        };
        let gain = gain.max(1.0 / f64::from(self.samples + 1));
        // One stall must not spoil the estimate.
        let is_confirmed = trust == Trust::Full && was_overdue;
        let error_s = if is_confirmed {
            took_s
        } else {
            took_s.min(2.0 * overdue_after_s)
        } - self.mean_s;
        self.mean_s += gain * error_s;
        self.deviation_s += gain * (error_s.abs() - self.deviation_s);
        self.samples = self.samples.saturating_add(1);
    }
}
