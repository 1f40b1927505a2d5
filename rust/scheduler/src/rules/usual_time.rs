//! How long a page takes when the application is not overloaded.

/// The least delay that counts as overdue.  A busy computer causes smaller ones.
const LEAST_DELAY_S: f64 = 0.2;
/// With fewer answers, the estimate is a guess.
const FIRST_SAMPLES: u32 = 8;
/// The estimate follows a change within about this time, so the beginning of an overload does not become the norm.
const MEMORY_S: f64 = 60.0;
const HIGHEST_GAIN: f64 = 0.125;
/// After so many early answers in a row, the estimate begins anew.  It may stem from a stall that has ended.
const MOST_EARLY: u32 = 16;

/// How far an answer can be believed.
#[derive(Clone, Copy, Debug)]
pub enum Trust {
    /// It may include a wait inside the application.  So it counts only if it is far below the estimate.
    None,
    Partial,
    /// It has taken long, and the load is known not to be the cause.
    Full,
}

/// The mean and the deviation of the time to the first byte, as TCP keeps them for a round trip.
#[derive(Clone, Copy, Default, Debug)]
pub struct UsualTime {
    mean_s: f64,
    deviation_s: f64,
    samples: u32,
    sampled_s: f64,
    /// How many of the latest answers have taken under half of the mean.
    early: u32,
}

impl UsualTime {
    pub fn has_few_samples(&self) -> bool {
        self.samples < FIRST_SAMPLES
    }

    /// Returns an estimate that begins with this one, and soon follows its own answers.
    pub fn as_guess(self) -> Self {
        Self {
            samples: self.samples.min(1),
            ..self
        }
    }

    pub fn mean_s(&self) -> Option<f64> {
        (self.samples > 0).then_some(self.mean_s)
    }

    /// Returns after how long an answer is overdue.  That is never, until one has come.
    pub fn overdue_after_s(&self) -> f64 {
        self.mean_s().map_or(f64::INFINITY, |mean_s| {
            mean_s + 2.0 * self.deviation_s + LEAST_DELAY_S.max(mean_s / 4.0)
        })
    }

    pub fn learn(&mut self, now_s: f64, took_s: f64, trust: Trust) {
        let is_early = 2.0 * took_s < self.mean_s - LEAST_DELAY_S;
        self.early = if is_early { self.early + 1 } else { 0 };
        if self.early == MOST_EARLY {
            *self = Self::default();
        }
        let elapsed_s = now_s - std::mem::replace(&mut self.sampled_s, now_s);
        let shows_error = self.samples == 0 || 4.0 * took_s < self.mean_s - LEAST_DELAY_S;
        let gain = match trust {
            Trust::None if !shows_error => return,
            _ if self.samples < 2 * FIRST_SAMPLES => 1.0 / f64::from(self.samples + 1),
            Trust::Full => HIGHEST_GAIN,
            Trust::None | Trust::Partial => (elapsed_s / MEMORY_S).min(HIGHEST_GAIN),
        };
        let error_s = took_s - self.mean_s;
        self.samples = self.samples.saturating_add(1);
        self.mean_s += gain * error_s;
        if self.samples > 1 {
            self.deviation_s += gain * (error_s.abs() - self.deviation_s);
        }
    }
}
