//! Counts what has happened to the requests of the last minute, for the entry's report.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::net::IpAddr;
use std::rc::Rc;

use serde::Serialize;

const SLICE_S: f64 = 5.0;
const WINDOW_S: f64 = 60.0;
const LATELY_S: f64 = 15.0;
/// For each slice.  A crawler's addresses must not fill the memory.
const MOST_NAMES: usize = 500;

/// `flightmode/model/web/scheduler_report.py` reads this, and says what each field means.
#[derive(Default, Debug, Serialize)]
pub struct Report {
    pub window_s: f64,
    pub limit: usize,
    pub running: usize,
    pub waiting: usize,
    pub requests: u64,
    pub late: u64,
    pub refused: u64,
    pub abandoned: u64,
    pub hurt: u64,
    pub lately_hurt: u64,
    pub queued_s: f64,
    pub answers_per_s: f64,
    pub page: Option<Heaviest>,
    pub client: Option<Heaviest>,
}

#[derive(Debug, Serialize)]
pub struct Heaviest {
    pub name: String,
    pub requests: u64,
    pub percent: u64,
    pub hurt: u64,
    pub has_slowed_down: bool,
}

/// What one page, one client or all of them have had.
#[derive(Clone, Copy, Default)]
pub struct Share {
    pub requests: u64,
    pub hurt: u64,
    /// The time for which the requests have run.
    pub running_s: f64,
}

impl Share {
    fn add(&mut self, more: Self) {
        self.requests += more.requests;
        self.hurt += more.hurt;
        self.running_s += more.running_s;
    }
}

#[derive(Default)]
pub struct Slice {
    began_s: f64,
    pub late: u64,
    pub refused: u64,
    pub abandoned: u64,
    pub queued_s: f64,
    pub answers_while_queued: u64,
    all: Share,
    pages: HashMap<Rc<str>, Share>,
    clients: HashMap<IpAddr, Share>,
}

impl Slice {
    pub fn add(&mut self, page: &Rc<str>, client: IpAddr, more: Share) {
        self.all.add(more);
        add_bounded(&mut self.pages, page, more);
        add_bounded(&mut self.clients, &client, more);
    }
}

fn add_bounded<K: Clone + Eq + Hash>(shares: &mut HashMap<K, Share>, name: &K, more: Share) {
    if let Some(share) = shares.get_mut(name) {
        share.add(more);
    } else if shares.len() < MOST_NAMES {
        shares.insert(name.clone(), more);
    }
}

#[derive(Default)]
pub struct Tally {
    slices: VecDeque<Slice>,
}

impl Tally {
    pub fn current(&mut self, now_s: f64) -> &mut Slice {
        if self.slices.back().is_none_or(|slice| now_s - slice.began_s >= SLICE_S) {
            self.slices.retain(|slice| now_s - slice.began_s <= WINDOW_S);
            self.slices.push_back(Slice {
                began_s: now_s,
                ..Slice::default()
            });
        }
        self.slices.back_mut().expect("a slice was just added")
    }

    /// `now_s` counts from the scheduler's start.
    pub fn report(&self, now_s: f64) -> Report {
        let recent: Vec<&Slice> = self
            .slices
            .iter()
            .filter(|slice| now_s - slice.began_s <= WINDOW_S)
            .collect();
        let sum = |count: fn(&Slice) -> u64| recent.iter().map(|slice| count(slice)).sum();
        let running_s: f64 = recent.iter().map(|slice| slice.all.running_s).sum();
        let queued_s = recent.iter().fold(0.0, |sum_s, slice| sum_s + slice.queued_s);
        let answers: u64 = sum(|slice| slice.answers_while_queued);
        let latest = recent.iter().filter(|slice| now_s - slice.began_s <= LATELY_S);
        Report {
            window_s: now_s.min(WINDOW_S),
            requests: sum(|slice| slice.all.requests),
            late: sum(|slice| slice.late),
            refused: sum(|slice| slice.refused),
            abandoned: sum(|slice| slice.abandoned),
            hurt: sum(|slice| slice.all.hurt),
            lately_hurt: latest.map(|slice| slice.all.hurt).sum(),
            queued_s,
            answers_per_s: if queued_s > 0.0 { answers as f64 / queued_s } else { 0.0 },
            page: find_heaviest(recent.iter().map(|slice| &slice.pages), running_s, ToString::to_string),
            client: find_heaviest(
                recent.iter().map(|slice| &slice.clients),
                running_s,
                |client| match client {
                    IpAddr::V4(address) => address.to_string(),
                    IpAddr::V6(network) => format!("{network}/64"),
                },
            ),
            ..Report::default()
        }
    }
}

fn find_heaviest<'a, K: Eq + Hash + 'a>(
    slices: impl Iterator<Item = &'a HashMap<K, Share>>,
    all_running_s: f64,
    format_name: fn(&K) -> String,
) -> Option<Heaviest> {
    let mut shares: HashMap<&K, Share> = HashMap::new();
    for (name, share) in slices.flatten() {
        shares.entry(name).or_default().add(*share);
    }
    let (name, share) = shares
        .into_iter()
        .max_by(|(_, left), (_, right)| left.running_s.total_cmp(&right.running_s))?;
    let percent = (100.0 * share.running_s / all_running_s).round() as u64;
    (share.running_s > 0.0).then(|| Heaviest {
        name: format_name(name),
        requests: share.requests,
        percent,
        hurt: share.hurt,
        has_slowed_down: false,
    })
}
