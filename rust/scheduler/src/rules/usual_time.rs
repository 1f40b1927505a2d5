//! How long a page takes when the application is not overloaded.

/// The least delay that counts as late.  A busy computer causes smaller ones.
const LEAST_DELAY_S: f64 = 0.15;
/// So many answers make the first estimate, however loaded the application is.
const FIRST_SAMPLES: u32 = 8;
/// The estimate follows a change within about this time, so an overload does not become the norm.
const MEMORY_S: f64 = 60.0;
const FAST_GAIN: f64 = 0.125;

/// How far an answer that took longer than usual can be believed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Trust {
    /// Requests wait, so the load may be the cause.
    None,
    /// Nothing waits.
    Some,
    /// The load is known not to be the cause.
    Full,
}

/// The mean and the deviation of the time to the first byte, as TCP keeps them for a round trip.
#[derive(Clone, Default, Debug)]
pub struct UsualTime {
    mean_s: f64,
    deviation_s: f64,
    samples: u32,
    sampled_s: f64,
}

impl UsualTime {
    pub fn mean_s(&self) -> Option<f64> {
        (self.samples > 0).then_some(self.mean_s)
    }

    /// Returns after how long an answer is late.
    pub fn late_after_s(&self) -> Option<f64> {
        self.mean_s()
            .map(|mean_s| mean_s + 3.0 * self.deviation_s + LEAST_DELAY_S.max(mean_s / 2.0))
    }

    pub fn learn(&mut self, now_s: f64, took_s: f64, trust: Trust) {
        let elapsed_s = now_s - std::mem::replace(&mut self.sampled_s, now_s);
        let Some(late_after_s) = self.late_after_s() else {
            self.mean_s = took_s;
            self.samples = 1;
            return;
        };
        let is_quicker = took_s < self.mean_s - self.deviation_s;
        let is_new = self.samples < FIRST_SAMPLES;
        let slow_gain = (elapsed_s / MEMORY_S)
            .max(1.0 / f64::from(self.samples + 1))
            .min(FAST_GAIN);
        let gain = match trust {
            Trust::None if took_s > late_after_s => return,
            _ if is_new => 1.0 / f64::from(self.samples + 1),
            Trust::Full => FAST_GAIN,
            Trust::None if !is_quicker => return,
            _ => slow_gain,
        };
        // One stall must not spoil the estimate.
        let error_s = took_s.min(2.0 * late_after_s) - self.mean_s;
        self.mean_s += gain * error_s;
        self.deviation_s += gain * (error_s.abs() - self.deviation_s);
        self.samples = self.samples.saturating_add(1);
    }
}
