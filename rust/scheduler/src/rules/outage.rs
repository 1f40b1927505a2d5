//! Contains an *outage*: several quick pages are stuck while others are answered, as when a third party hangs.
//!
//! Any other page may hang too, and only a request can show that.  Until it has, the page is *doubtful*.  The doubtful
//! pages share half of the slots, so that threads are left to try each of them once.

use super::Scheduler;
use super::flow::Flow;

/// One or two such flows may be long polls.
const LEAST_FLOWS: usize = 3;
const LASTING_S: f64 = 5.0;

#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// The mean of the times since which the flows are stuck.
    began_s: f64,
    /// Whether the doubtful flows have used up their slots.
    is_full: bool,
}

impl Outage {
    pub fn is_lasting(self, now_s: f64) -> bool {
        now_s - self.began_s > LASTING_S
    }

    pub fn holds_back(self, now_s: f64, flow: &Flow) -> bool {
        self.is_full && !flow.running.is_empty() && is_doubtful(now_s, flow, self.began_s)
    }
}

fn is_doubtful(now_s: f64, flow: &Flow, began_s: f64) -> bool {
    flow.is_quick() && (flow.in_time_started_s < began_s || flow.stuck_since_s(now_s).is_some())
}

impl Scheduler {
    pub(super) fn find_outage(&self, now_s: f64) -> Option<Outage> {
        let flows = || self.active_flows().map(|(_, flow)| flow);
        let stuck_since_s: Vec<f64> = flows()
            .filter(|flow| flow.was_quick && flow.is_quick())
            .filter_map(|flow| flow.stuck_since_s(now_s))
            .filter(|since_s| *since_s < self.in_time_started_s)
            .collect();
        if stuck_since_s.len() < LEAST_FLOWS {
            return None;
        }
        let began_s = stuck_since_s.iter().sum::<f64>() / stuck_since_s.len() as f64;
        let doubtful = flows().filter(|flow| is_doubtful(now_s, flow, began_s));
        // The busier a site is, the more requests take long by chance.
        let slots = self.limit.safe_load().max(self.quick_credit.at(now_s) as usize);
        let is_full = 2 * doubtful.map(|flow| flow.running.len()).sum::<usize>() >= slots;
        Some(Outage { began_s, is_full })
    }
}
