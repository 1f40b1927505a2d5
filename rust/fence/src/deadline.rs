//! Decides until when Postgres may run as a primary. Pure: it receives times as numbers.
//!
//! A permission is the other nodes' promise not to lead before a deadline. A node that can't be
//! sure that the deadline is still ahead must stop its primary.
//!
//! Rules (I6, I8, S1, S4)
//! - A permission belongs to a term. An older term never replaces a newer one.
//! - Within a term, the deadline may move in either direction.
//! - A lifted permission has no deadline (mode solo: no other node could lead).
//! - If REALTIME and BOOTTIME drift apart by more than [`JUMP_S`] after a deadline began to count,
//!   the machine may have been paused that long while the others' clocks went on. The deadline then
//!   moves earlier by that much, before anything else is done. Deadlines that began to count before
//!   the jump are refused.
//! - An ended permission stays ended until a new grant arrives *after* Postgres has stopped.

/// The drift between the two clocks that is still ignored, in seconds (S1).
pub const JUMP_S: f64 = 0.5;

/// What was granted.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Grant {
    /// No grant in this term yet, so Postgres may not run as a primary.
    Nothing,
    /// Until this instant of `CLOCK_BOOTTIME`, in seconds.
    Until(f64),
    /// No deadline (mode solo, I6).
    Lifted,
}

/// Why a permission ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndReason {
    Deadline,
    ClockJump,
    Void,
}

impl EndReason {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Deadline => "deadline",
            Self::ClockJump => "clock jump",
            Self::Void => "void",
        }
    }
}

/// Why a grant was refused.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum GrantRefusal {
    /// The fence has seen a newer term.
    OlderTerm { known: u64 },
    /// The last permission has ended, and its Postgres has not exited yet.
    NotStopped,
    /// No permission is in force, and the new deadline has already passed.
    Past { late_s: f64 },
    /// The machine may have been paused since the deadline began to count.
    StoodStill,
    /// The deadline is not a finite number.
    NotATime,
}

/// The result of checking the clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockVerdict {
    /// Nothing has changed.
    Hold,
    /// The permission has just ended, so a primary must stop.
    Ended(EndReason),
}

/// One reading of both clocks, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ClockReading {
    pub boottime_s: f64,
    pub realtime_s: f64,
}

/// This node's permission, and the reason if it has ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Permission {
    term: u64,
    grant: Grant,
    ended: Option<EndReason>,
    /// The primary that ran when the permission ended may still be alive.
    not_stopped: bool,
    /// REALTIME minus BOOTTIME at the last check.
    apart_s: Option<f64>,
    /// That offset at the previous grant, or at the last jump since. Drift is measured from here,
    /// so that short pauses add up. The current grant would be too late: its deadline began to
    /// count before it arrived.
    settled_s: Option<f64>,
    /// That offset at the current grant, or at the last jump since.
    granted_s: Option<f64>,
    /// When the last jump was detected.
    jumped_s: f64,
    /// A jump has moved the deadline earlier.
    jumped: bool,
}

impl Default for Permission {
    fn default() -> Self {
        Self::new()
    }
}

impl Permission {
    pub const fn new() -> Self {
        Self {
            term: 0,
            grant: Grant::Nothing,
            ended: None,
            not_stopped: false,
            apart_s: None,
            settled_s: None,
            granted_s: None,
            jumped_s: f64::NEG_INFINITY,
            jumped: false,
        }
    }

    pub fn term(&self) -> u64 {
        self.term
    }

    pub fn grant(&self) -> Grant {
        self.grant
    }

    /// Why the permission has ended. `None` if it has not, or if nothing was ever granted.
    pub fn end_reason(&self) -> Option<EndReason> {
        self.ended
    }

    /// The deadline, if one is in force. The clocks must be checked again then.
    pub fn deadline_s(&self) -> Option<f64> {
        match (self.grant, self.ended) {
            (Grant::Until(deadline_s), None) => Some(deadline_s),
            _ => None,
        }
    }

    /// Whether Postgres may run as the primary of `term` at this instant.
    pub fn allows_primary(&self, term: u64, now_s: f64) -> bool {
        let open = match self.grant {
            Grant::Nothing => false,
            Grant::Until(deadline_s) => now_s < deadline_s,
            Grant::Lifted => true,
        };
        open && self.ended.is_none() && term == self.term
    }

    /// Checks the clocks. It MUST be called before any request is served, so that a request that
    /// was queued during a pause can't hide the pause.
    ///
    /// `primary`: a primary, or one of its processes, is alive.
    pub fn check_clocks(&mut self, at: ClockReading, primary: bool) -> ClockVerdict {
        let stood_s = self.machine_pause_s(at.realtime_s - at.boottime_s);
        if stood_s > 0.0 {
            self.jumped_s = at.boottime_s;
        }
        let Some(deadline_s) = self.deadline_s() else {
            return ClockVerdict::Hold;
        };
        self.grant = Grant::Until(deadline_s - stood_s);
        self.jumped |= stood_s > 0.0;
        if at.boottime_s < deadline_s - stood_s {
            return ClockVerdict::Hold;
        }
        self.end(if self.jumped { EndReason::ClockJump } else { EndReason::Deadline }, primary)
    }

    /// How long the machine may have been paused. Each jump is returned only once.
    fn machine_pause_s(&mut self, apart_s: f64) -> f64 {
        self.apart_s = Some(apart_s);
        let moved_s = self.settled_s.map_or(0.0, |settled_s| (apart_s - settled_s).abs());
        if self.settled_s.is_none() || moved_s > JUMP_S {
            self.settled_s = Some(apart_s);
            self.granted_s = Some(apart_s);
        }
        if moved_s > JUMP_S { moved_s } else { 0.0 }
    }

    /// Refuses a deadline that began to count before the last jump. `None` means that it counts
    /// from now.
    pub fn refuse_stale_deadline(&self, counted_s: Option<f64>) -> Result<(), GrantRefusal> {
        match counted_s {
            Some(counted_s) if counted_s < self.jumped_s => Err(GrantRefusal::StoodStill),
            _ => Ok(()),
        }
    }

    /// Grants the permission until `deadline_s`.
    pub fn extend_deadline(
        &mut self,
        term: u64,
        deadline_s: f64,
        now_s: f64,
    ) -> Result<(), GrantRefusal> {
        if !deadline_s.is_finite() {
            return Err(GrantRefusal::NotATime);
        }
        self.may_grant(term)?;
        let in_force = term == self.term && self.ended.is_none() && self.grant != Grant::Nothing;
        if deadline_s <= now_s && !in_force {
            let late_s = now_s - deadline_s;
            return Err(GrantRefusal::Past { late_s });
        }
        self.set_grant(term, Grant::Until(deadline_s));
        Ok(())
    }

    /// Grants the permission without a deadline.
    pub fn lift_deadline(&mut self, term: u64) -> Result<(), GrantRefusal> {
        self.may_grant(term)?;
        self.set_grant(term, Grant::Lifted);
        Ok(())
    }

    /// Records a term in which another node leads. That ends a grant of an older term.
    pub fn follow_term(&mut self, term: u64) -> Result<(), GrantRefusal> {
        self.may_grant(term)?;
        if term > self.term {
            self.set_grant(term, Grant::Nothing);
        }
        Ok(())
    }

    /// Ends the permission now.
    pub fn revoke(&mut self, primary: bool) {
        self.end(EndReason::Void, primary);
    }

    /// Records that all Postgres processes have exited, so that a new grant is accepted.
    pub fn on_postgres_stopped(&mut self) {
        self.not_stopped = false;
    }

    fn end(&mut self, why: EndReason, primary: bool) -> ClockVerdict {
        self.ended = Some(why);
        self.not_stopped |= primary;
        ClockVerdict::Ended(why)
    }

    fn set_grant(&mut self, term: u64, grant: Grant) {
        self.term = term;
        self.grant = grant;
        self.ended = None;
        self.jumped = false;
        self.settled_s = self.granted_s;
        self.granted_s = self.apart_s;
    }

    fn may_grant(&self, term: u64) -> Result<(), GrantRefusal> {
        if term < self.term {
            return Err(GrantRefusal::OlderTerm { known: self.term });
        }
        if self.not_stopped {
            return Err(GrantRefusal::NotStopped);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A permission whose clocks were checked once, at boottime 100.
    fn looked() -> Permission {
        let mut permission = Permission::new();
        assert_eq!(permission.check_clocks(at(100.0), false), ClockVerdict::Hold);
        permission
    }

    fn armed(term: u64, deadline_s: f64) -> Permission {
        let mut permission = looked();
        permission.extend_deadline(term, deadline_s, 100.0).unwrap();
        permission
    }

    fn at(boottime_s: f64) -> ClockReading {
        jumped(boottime_s, 0.0)
    }

    fn jumped(boottime_s: f64, by_s: f64) -> ClockReading {
        ClockReading { boottime_s, realtime_s: boottime_s + 1_000_000.0 + by_s }
    }

    #[test]
    fn nothing_is_allowed_before_a_grant() {
        let mut permission = looked();
        assert!(!permission.allows_primary(0, 100.0));
        assert_eq!(permission.check_clocks(at(1e9), true), ClockVerdict::Hold);
        assert_eq!(permission.end_reason(), None);
    }

    #[test]
    fn an_armed_permission_holds_up_to_its_deadline_and_not_at_it() {
        let mut permission = armed(3, 104.5);
        assert!(permission.allows_primary(3, 104.499));
        assert_eq!(permission.check_clocks(at(104.499), true), ClockVerdict::Hold);
        assert!(!permission.allows_primary(3, 104.5));
        assert_eq!(
            permission.check_clocks(at(104.5), true),
            ClockVerdict::Ended(EndReason::Deadline)
        );
    }

    #[test]
    fn it_ends_once_and_says_so_once() {
        let mut permission = armed(3, 104.5);
        permission.check_clocks(at(104.6), true);
        assert_eq!(permission.check_clocks(at(104.7), true), ClockVerdict::Hold);
        assert_eq!(permission.end_reason(), Some(EndReason::Deadline));
    }

    #[test]
    fn it_allows_its_own_term_only() {
        let permission = armed(3, 104.5);
        assert!(!permission.allows_primary(2, 101.0));
        assert!(!permission.allows_primary(4, 101.0));
    }

    #[test]
    fn a_deadline_moves_later() {
        let mut permission = armed(3, 104.5);
        permission.extend_deadline(3, 105.5, 101.0).unwrap();
        assert_eq!(permission.check_clocks(at(105.4), true), ClockVerdict::Hold);
        assert_eq!(
            permission.check_clocks(at(105.5), true),
            ClockVerdict::Ended(EndReason::Deadline)
        );
    }

    #[test]
    fn a_deadline_moves_earlier() {
        let mut permission = armed(3, 104.5);
        permission.extend_deadline(3, 102.0, 101.0).unwrap();
        assert_eq!(
            permission.check_clocks(at(102.0), true),
            ClockVerdict::Ended(EndReason::Deadline)
        );
    }

    #[test]
    fn a_deadline_moved_into_the_past_ends_the_permission_in_force() {
        let mut permission = armed(3, 104.5);
        permission.extend_deadline(3, 100.5, 101.0).unwrap();
        assert_eq!(
            permission.check_clocks(at(101.0), true),
            ClockVerdict::Ended(EndReason::Deadline)
        );
    }

    #[test]
    fn a_first_deadline_in_the_past_is_refused() {
        let mut permission = looked();
        let refused = permission.extend_deadline(3, 99.0, 100.0);
        assert_eq!(refused, Err(GrantRefusal::Past { late_s: 1.0 }));
        assert_eq!(permission.term(), 0);
        assert_eq!(
            permission.extend_deadline(3, 100.0, 100.0),
            Err(GrantRefusal::Past { late_s: 0.0 })
        );
    }

    #[test]
    fn a_past_deadline_of_a_newer_term_changes_nothing() {
        let mut permission = armed(3, 104.5);
        assert!(permission.extend_deadline(4, 99.0, 100.0).is_err());
        assert!(permission.allows_primary(3, 104.0));
    }

    #[test]
    fn a_deadline_that_is_no_time_is_refused() {
        let mut permission = armed(3, 104.5);
        for deadline_s in [f64::NAN, f64::INFINITY, f64::NEG_INFINITY] {
            assert_eq!(
                permission.extend_deadline(3, deadline_s, 101.0),
                Err(GrantRefusal::NotATime)
            );
        }
        assert!(permission.allows_primary(3, 104.0));
    }

    #[test]
    fn older_terms_are_refused_and_change_nothing() {
        let mut permission = armed(3, 104.5);
        let refused = Err(GrantRefusal::OlderTerm { known: 3 });
        assert_eq!(permission.extend_deadline(2, 200.0, 101.0), refused);
        assert_eq!(permission.lift_deadline(2), refused);
        assert_eq!(permission.follow_term(2), refused);
        assert_eq!(permission.grant(), Grant::Until(104.5));
    }

    #[test]
    fn a_newer_term_takes_over() {
        let mut permission = armed(3, 104.5);
        permission.extend_deadline(4, 108.0, 103.0).unwrap();
        assert!(permission.allows_primary(4, 107.0));
        assert!(!permission.allows_primary(3, 103.5));
    }

    #[test]
    fn a_lifted_permission_has_no_end() {
        let mut permission = armed(3, 104.5);
        permission.lift_deadline(3).unwrap();
        assert_eq!(permission.deadline_s(), None);
        assert_eq!(permission.check_clocks(at(1e9), true), ClockVerdict::Hold);
        assert!(permission.allows_primary(3, 1e9));
    }

    #[test]
    fn a_lifted_permission_can_be_armed_again() {
        let mut permission = armed(3, 104.5);
        permission.lift_deadline(3).unwrap();
        permission.extend_deadline(3, 110.0, 106.0).unwrap();
        assert_eq!(
            permission.check_clocks(at(110.0), true),
            ClockVerdict::Ended(EndReason::Deadline)
        );
    }

    #[test]
    fn a_lifted_permission_outlives_a_clock_jump() {
        let mut permission = looked();
        permission.lift_deadline(3).unwrap();
        assert_eq!(permission.check_clocks(jumped(101.0, 3600.0), true), ClockVerdict::Hold);
        assert!(permission.allows_primary(3, 101.0));
    }

    #[test]
    fn a_clock_jump_ends_a_permission_that_may_be_over() {
        for by_s in [3.5, 30.0, -3.5, -30.0] {
            let mut permission = armed(3, 104.5);
            assert_eq!(permission.check_clocks(at(100.5), true), ClockVerdict::Hold);
            let verdict = permission.check_clocks(jumped(101.0, by_s), true);
            assert_eq!(verdict, ClockVerdict::Ended(EndReason::ClockJump), "jump by {by_s}");
            assert!(!permission.allows_primary(3, 101.0));
        }
    }

    #[test]
    fn a_clock_jump_makes_a_deadline_earlier_by_as_much() {
        for by_s in [2.0, -2.0] {
            let mut permission = armed(3, 104.5);
            assert_eq!(
                permission.check_clocks(jumped(101.0, by_s), true),
                ClockVerdict::Hold,
                "{by_s}"
            );
            assert_eq!(permission.deadline_s(), Some(102.5));
            assert_eq!(
                permission.check_clocks(jumped(102.4, by_s), true),
                ClockVerdict::Hold,
                "only once"
            );
            let verdict = permission.check_clocks(jumped(102.5, by_s), true);
            assert_eq!(verdict, ClockVerdict::Ended(EndReason::ClockJump));
        }
    }

    #[test]
    fn no_deadline_is_taken_that_was_counted_before_a_jump() {
        let mut permission = looked();
        permission.check_clocks(jumped(101.0, 0.4), true);
        assert_eq!(permission.refuse_stale_deadline(Some(100.9)), Ok(()), "clocks may move so far");
        permission.check_clocks(jumped(102.0, 3.0), true);
        permission.check_clocks(jumped(102.1, 0.0), true);
        assert_eq!(permission.refuse_stale_deadline(Some(102.0)), Err(GrantRefusal::StoodStill));
        assert_eq!(permission.refuse_stale_deadline(Some(102.1)), Ok(()));
        assert_eq!(permission.refuse_stale_deadline(None), Ok(()));
    }

    #[test]
    fn short_standstills_add_up() {
        let mut permission = armed(3, 104.5);
        assert_eq!(permission.check_clocks(jumped(101.0, 0.4), true), ClockVerdict::Hold);
        assert_eq!(permission.deadline_s(), Some(104.5));
        assert_eq!(permission.check_clocks(jumped(101.5, 0.75), true), ClockVerdict::Hold);
        assert_eq!(permission.deadline_s(), Some(103.75));
        permission.extend_deadline(3, 106.0, 101.5).unwrap();
        assert_eq!(permission.check_clocks(jumped(102.0, 1.125), true), ClockVerdict::Hold);
        assert_eq!(permission.deadline_s(), Some(106.0));
    }

    #[test]
    fn one_before_a_grant_counts_with_one_after_it() {
        let mut permission = armed(3, 104.5);
        assert_eq!(permission.check_clocks(jumped(101.5, 0.375), true), ClockVerdict::Hold);
        permission.extend_deadline(3, 106.0, 101.5).unwrap();
        assert_eq!(permission.check_clocks(jumped(102.0, 0.75), true), ClockVerdict::Hold);
        assert_eq!(permission.deadline_s(), Some(105.25), "it may have been sent before both");
        permission.extend_deadline(3, 107.0, 102.5).unwrap();
        assert_eq!(permission.check_clocks(jumped(103.0, 1.125), true), ClockVerdict::Hold);
        assert_eq!(permission.deadline_s(), Some(107.0), "and this one only before the last");
    }

    #[test]
    fn a_slewed_clock_voids_nothing() {
        let mut permission = armed(3, 1_000.0);
        for step in 1..=100 {
            let step = f64::from(step);
            let look = jumped(100.0 + step, step * 0.4);
            assert_eq!(permission.check_clocks(look, true), ClockVerdict::Hold);
        }
    }

    #[test]
    fn a_jump_before_the_first_look_is_not_one() {
        let mut permission = Permission::new();
        permission.extend_deadline(1, 110.0, 100.0).unwrap();
        assert_eq!(permission.check_clocks(jumped(100.0, 1e6), true), ClockVerdict::Hold);
    }

    #[test]
    fn a_jump_while_lifted_does_not_count_against_a_later_deadline() {
        let mut permission = looked();
        permission.lift_deadline(3).unwrap();
        permission.check_clocks(jumped(101.0, 10.0), true);
        permission.extend_deadline(3, 110.0, 101.0).unwrap();
        assert_eq!(permission.check_clocks(jumped(101.1, 10.0), true), ClockVerdict::Hold);
    }

    #[test]
    fn no_grant_revives_a_permission_before_postgres_was_stopped() {
        let mut permission = armed(3, 104.5);
        permission.check_clocks(at(104.5), true);
        assert_eq!(permission.extend_deadline(3, 120.0, 105.0), Err(GrantRefusal::NotStopped));
        assert_eq!(permission.extend_deadline(4, 120.0, 105.0), Err(GrantRefusal::NotStopped));
        assert_eq!(permission.lift_deadline(4), Err(GrantRefusal::NotStopped));
        assert_eq!(permission.follow_term(4), Err(GrantRefusal::NotStopped));
        assert!(!permission.allows_primary(3, 105.0));
    }

    #[test]
    fn that_postgres_was_stopped_revives_nothing_by_itself() {
        let mut permission = armed(3, 104.5);
        permission.check_clocks(jumped(101.0, 4.0), true);
        permission.on_postgres_stopped();
        assert!(!permission.allows_primary(3, 102.0));
        assert_eq!(permission.end_reason(), Some(EndReason::ClockJump));
    }

    #[test]
    fn a_new_grant_after_the_stop_revives() {
        let mut permission = armed(3, 104.5);
        permission.check_clocks(at(104.5), true);
        permission.on_postgres_stopped();
        assert!(permission.extend_deadline(3, 104.0, 105.0).is_err());
        permission.extend_deadline(3, 109.0, 105.0).unwrap();
        assert!(permission.allows_primary(3, 106.0));
        assert_eq!(permission.end_reason(), None);
    }

    #[test]
    fn what_ended_with_no_primary_alive_needs_no_stop() {
        let mut permission = armed(3, 104.5);
        assert_eq!(
            permission.check_clocks(at(104.5), false),
            ClockVerdict::Ended(EndReason::Deadline)
        );
        permission.extend_deadline(5, 109.0, 105.0).unwrap();
        assert!(permission.allows_primary(5, 106.0));
    }

    #[test]
    fn void_ends_a_lifted_permission_too() {
        let mut permission = looked();
        permission.lift_deadline(3).unwrap();
        permission.revoke(true);
        assert!(!permission.allows_primary(3, 101.0));
        assert_eq!(permission.lift_deadline(3), Err(GrantRefusal::NotStopped));
        permission.on_postgres_stopped();
        permission.lift_deadline(3).unwrap();
        assert!(permission.allows_primary(3, 101.0));
    }

    #[test]
    fn following_in_a_newer_term_ends_what_was_granted_before() {
        let mut permission = armed(3, 104.5);
        permission.follow_term(4).unwrap();
        assert_eq!(permission.grant(), Grant::Nothing);
        assert!(!permission.allows_primary(3, 101.0));
        assert!(!permission.allows_primary(4, 101.0));
        assert_eq!(permission.check_clocks(at(105.0), false), ClockVerdict::Hold);
    }

    #[test]
    fn following_in_the_same_term_keeps_the_grant() {
        let mut permission = armed(3, 104.5);
        permission.follow_term(3).unwrap();
        assert!(permission.allows_primary(3, 101.0));
    }
}
