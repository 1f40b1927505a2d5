//! A shard's clock, which can cache the current time.
//!
//! Handling one client's event asks for the time again and again: for its activity, its pool and
//! its statistics. Nothing waits in between. So the clock is frozen meanwhile, and read at most
//! once.

use std::cell::Cell;
use std::time::Instant;

/// A monotonic clock that can be frozen.
pub struct Clock {
    began: Instant,
    stands: Cell<bool>,
    at_s: Cell<Option<f64>>,
}

/// Freezes the clock until it is dropped. Never hold it across an `await`.
pub struct FreezeGuard<'a>(&'a Clock);

impl Clock {
    pub fn new() -> Self {
        Self {
            began: Instant::now(),
            stands: Cell::new(false),
            at_s: Cell::new(None),
        }
    }

    /// The seconds since the shard started.
    pub fn now_s(&self) -> f64 {
        if let Some(at_s) = self.at_s.get() {
            return at_s;
        }
        let now_s = self.began.elapsed().as_secs_f64();
        if self.stands.get() {
            self.at_s.set(Some(now_s));
        }
        now_s
    }

    pub fn freeze(&self) -> FreezeGuard<'_> {
        self.stands.set(true);
        FreezeGuard(self)
    }
}

impl Drop for FreezeGuard<'_> {
    fn drop(&mut self) {
        self.0.stands.set(false);
        self.0.at_s.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits until the system's clock has advanced.
    fn later() {
        let before = Instant::now();
        while Instant::now() == before {
            std::hint::spin_loop();
        }
    }

    fn differs(clock: &Clock) -> bool {
        let first_s = clock.now_s();
        later();
        clock.now_s().total_cmp(&first_s).is_gt()
    }

    #[test]
    fn it_stands_still_as_long_as_somebody_holds_it_and_goes_on_after_that() {
        let clock = Clock::new();
        assert!(differs(&clock));
        let standing = clock.freeze();
        assert!(!differs(&clock));
        drop(standing);
        assert!(differs(&clock));
    }

    #[test]
    fn it_goes_on_when_the_work_for_a_client_has_panicked() {
        let clock = Clock::new();
        let work = std::panic::AssertUnwindSafe(|| {
            let _standing = clock.freeze();
            clock.now_s();
            panic!("of a test");
        });
        assert!(std::panic::catch_unwind(work).is_err());
        assert!(differs(&clock));
    }
}
