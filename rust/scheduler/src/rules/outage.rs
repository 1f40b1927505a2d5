//! Contains an *outage*: several quick pages are stuck while others are answered, as when a third party hangs.
//!
//! Any other page may hang too, and only a request can show that.  Until it has, the page is *doubtful*.  The doubtful
//! pages share half of the safe load, so that threads are left to try each of them once.

use std::collections::BTreeSet;

use super::Scheduler;
use super::flow::{Flow, FlowKey};

/// One or two such paths may be long polls.
const LEAST_PATHS: usize = 3;

#[derive(Clone, Copy, Debug)]
pub struct Outage {
    /// The mean of the times since which the flows are stuck.
    began_s: f64,
    /// Whether the doubtful flows have used up their half.
    is_full: bool,
}

impl Outage {
    pub fn holds_back(self, now_s: f64, flow: &Flow) -> bool {
        self.is_full && !flow.running.is_empty() && is_doubtful(now_s, flow, self.began_s)
    }
}

fn is_doubtful(now_s: f64, flow: &Flow, began_s: f64) -> bool {
    flow.is_quick() && (flow.in_time_started_s < began_s || flow.stuck_since_s(now_s).is_some())
}

fn has_many_paths<'a>(keys: impl Iterator<Item = &'a FlowKey>) -> bool {
    keys.map(FlowKey::path).collect::<BTreeSet<_>>().len() >= LEAST_PATHS
}

impl Scheduler {
    /// Once their first requests have ended, the pages of an outage look like slow pages that need more slots.  But
    /// an attempt at a higher limit would block the application for as long as they hang.
    pub(super) fn has_lasting_outage(&self, now_s: f64) -> bool {
        let collapsed = self.active_flows().filter(|(_, flow)| flow.has_collapsed(now_s));
        has_many_paths(collapsed.map(|(key, _)| key))
    }

    pub(super) fn find_outage(&self, now_s: f64) -> Option<Outage> {
        let stuck: Vec<(&FlowKey, f64)> = self
            .active_flows()
            .filter(|(_, flow)| flow.was_quick && flow.is_quick())
            .filter_map(|(key, flow)| {
                let since_s = flow.stuck_since_s(now_s)?;
                // If its own answer has begun in time, it is only a slow download.
                (flow.in_time_started_s < since_s && since_s < self.in_time_started_s).then_some((key, since_s))
            })
            .collect();
        if !has_many_paths(stuck.iter().map(|(key, _)| *key)) {
            return None;
        }
        let began_s = stuck.iter().map(|(_, since_s)| since_s).sum::<f64>() / stuck.len() as f64;
        let flows = self.active_flows().map(|(_, flow)| flow);
        let doubtful = flows.filter(|flow| is_doubtful(now_s, flow, began_s));
        // The busier a site is, the more requests take long by chance.
        let harmless = self.limit.safe_load().max(self.quick_credit.at(now_s) as usize);
        let is_full = 2 * doubtful.map(|flow| flow.running.len()).sum::<usize>() >= harmless;
        Some(Outage { began_s, is_full })
    }
}
