//! Measures rates without keeping the events.

/// A sum in which each addend fades exponentially.  At a steady rate, it is the sum of the last `WITHIN_MS`.
#[derive(Clone, Copy, Default, Debug)]
pub struct FadingSum<const WITHIN_MS: u32 = 5000> {
    sum: f64,
    added_s: f64,
}

impl<const WITHIN_MS: u32> FadingSum<WITHIN_MS> {
    const WITHIN_S: f64 = WITHIN_MS as f64 / 1000.0;

    pub fn add(&mut self, now_s: f64, addend: f64) {
        self.sum = self.at(now_s) + addend;
        self.added_s = now_s;
    }

    pub fn at(self, now_s: f64) -> f64 {
        self.sum * ((self.added_s - now_s) / Self::WITHIN_S).exp()
    }

    pub fn per_s(self, now_s: f64) -> f64 {
        self.at(now_s) / Self::WITHIN_S
    }
}
