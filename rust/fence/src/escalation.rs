//! Schedules the steps that stop Postgres, from a fast shutdown to blocking its port. Pure.

/// The time between SIGQUIT and SIGKILL. An immediate stop takes about 40 ms, so a process that is
/// left by then will not exit by itself (S5).
const QUIT_PATIENCE_S: f64 = 2.0;
/// The time for a fast shutdown when the fence itself exits.
const FAST_PATIENCE_S: f64 = 10.0;
/// The time between SIGKILL and blocking the port. Only a process that hangs in the kernel survives
/// SIGKILL.
const KILL_PATIENCE_S: f64 = 0.5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// SIGINT: clients are disconnected, a checkpoint is written.
    Fast,
    /// SIGQUIT: everything ends at once, as in a crash.
    Quit,
    /// SIGKILL for all Postgres processes.
    Kill,
    /// Block Postgres' port.
    Cut,
}

/// The remaining steps, each with its time.
#[derive(Clone, Debug, PartialEq)]
pub struct Escalation {
    fencing: bool,
    ahead: Vec<(f64, StopStep)>,
}

impl Escalation {
    /// The steps after the permission has ended (S4).
    pub fn for_fencing(now_s: f64) -> Self {
        Self::from_quit(now_s)
    }

    /// The steps when the fence is asked to exit. It never leaves Postgres running unguarded.
    pub fn for_shutdown(now_s: f64) -> Self {
        let mut steps = Self::from_quit(now_s + FAST_PATIENCE_S);
        steps.ahead.insert(0, (now_s, StopStep::Fast));
        steps.fencing = false;
        steps
    }

    fn from_quit(quit_s: f64) -> Self {
        let kill_s = quit_s + QUIT_PATIENCE_S;
        let cut_s = kill_s + KILL_PATIENCE_S;
        Self {
            fencing: true,
            ahead: vec![(quit_s, StopStep::Quit), (kill_s, StopStep::Kill), (cut_s, StopStep::Cut)],
        }
    }

    /// Whether Postgres is stopped because it has no permission, and not because the fence exits.
    pub fn is_fencing(&self) -> bool {
        self.fencing
    }

    /// Takes the next step that is due. Call it until it returns `None`.
    pub fn take_due_step(&mut self, now_s: f64) -> Option<StopStep> {
        let (at_s, step) = *self.ahead.first()?;
        if at_s > now_s {
            return None;
        }
        self.ahead.remove(0);
        Some(step)
    }

    pub fn next_step_at_s(&self) -> Option<f64> {
        self.ahead.first().map(|(at_s, _)| *at_s)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_due(escalation: &mut Escalation, now_s: f64) -> Vec<StopStep> {
        std::iter::from_fn(|| escalation.take_due_step(now_s)).collect()
    }

    #[test]
    fn fencing_quits_at_once_and_kills_two_seconds_later() {
        let mut fencing = Escalation::for_fencing(100.0);
        assert_eq!(all_due(&mut fencing, 100.0), [StopStep::Quit]);
        assert_eq!(fencing.next_step_at_s(), Some(102.0));
        assert_eq!(all_due(&mut fencing, 101.9), []);
        assert_eq!(all_due(&mut fencing, 102.0), [StopStep::Kill]);
        assert_eq!(all_due(&mut fencing, 102.5), [StopStep::Cut]);
        assert_eq!(fencing.next_step_at_s(), None);
    }

    #[test]
    fn a_late_look_takes_every_step_in_order() {
        let mut fencing = Escalation::for_fencing(100.0);
        assert_eq!(all_due(&mut fencing, 200.0), [StopStep::Quit, StopStep::Kill, StopStep::Cut]);
    }

    #[test]
    fn leaving_begins_gently() {
        let mut leaving = Escalation::for_shutdown(100.0);
        assert_eq!(all_due(&mut leaving, 109.9), [StopStep::Fast]);
        assert_eq!(all_due(&mut leaving, 110.0), [StopStep::Quit]);
        assert_eq!(all_due(&mut leaving, 112.0), [StopStep::Kill]);
    }
}
