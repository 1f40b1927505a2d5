//! Runs the rules through one fault at a time, against a model of two servers and three Sentinels.
//!
//! A relay takes a task every tick.  If the replica is promoted, it must have each one that was acknowledged.
//! The model's times are Sentinel's: a ping every second, down after five, and votes that last five.

use flightmode_cache_relay::rules::{CacheState, ReplicationReport, SentinelReport};

const TICK_S: f64 = 0.02;
const PRIMARY: usize = 0;
const REPLICA: usize = 1;
const WITNESS: usize = 2;
const APPLICATION: usize = 3;
const FAULT_S: f64 = 5.0;

struct Dice(u64);

impl Dice {
    /// A number from 0 to `most`, by `SplitMix64`.
    fn up_to(&mut self, most: f64) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed >> 11) as f64 / (1_u64 << 53) as f64 * most
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    CutOff(usize),
    /// The application's machine still reaches it.
    CutOffFromNodes(usize),
    BetweenServers,
}

#[derive(Default)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
struct Sentinel {
    next_ping_s: f64,
    heard_s: f64,
    /// After the fault, TCP delays its connection to the primary until then.
    resumes_s: f64,
    vote_s: Option<f64>,
    promotes_at_s: Option<f64>,
    names_replica_at_s: Option<f64>,
}

struct World {
    dice: Dice,
    fault: Fault,
    heals_s: f64,
    now_s: f64,
    sentinels: [Sentinel; 3],
    replication_resumes_s: f64,
    /// Offsets count the tasks.
    offset: u64,
    replica_offset: u64,
    confirmed_offset: u64,
    next_confirmation_s: f64,
    is_promoted: bool,
}

impl World {
    fn new(seed: u64, fault: Fault, lasts_s: f64) -> Self {
        let mut dice = Dice(seed);
        let heals_s = FAULT_S + lasts_s;
        let sentinels = std::array::from_fn(|_| Sentinel {
            next_ping_s: dice.up_to(1.0),
            resumes_s: heals_s + dice.up_to(3.0),
            ..Sentinel::default()
        });
        Self {
            replication_resumes_s: heals_s + dice.up_to(6.0),
            dice,
            fault,
            heals_s,
            now_s: 0.0,
            sentinels,
            offset: 0,
            replica_offset: 0,
            confirmed_offset: 0,
            next_confirmation_s: 0.0,
            is_promoted: false,
        }
    }

    fn is_cut(&self, one: usize, other: usize, until_s: f64) -> bool {
        let ends = [one, other];
        let is_hit = match self.fault {
            Fault::None => false,
            Fault::CutOff(machine) => ends.contains(&machine),
            Fault::CutOffFromNodes(machine) => ends.contains(&machine) && !ends.contains(&APPLICATION),
            Fault::BetweenServers => ends.contains(&PRIMARY) && ends.contains(&REPLICA),
        };
        one != other && is_hit && (FAULT_S..until_s).contains(&self.now_s)
    }

    fn reaches(&self, one: usize, other: usize) -> bool {
        !self.is_cut(one, other, self.heals_s)
    }

    fn has_passed(&self, time_s: Option<f64>) -> bool {
        time_s.is_some_and(|time_s| time_s <= self.now_s)
    }

    fn misses_primary(&self, index: usize) -> bool {
        self.now_s - self.sentinels[index].heard_s > 5.0
    }

    fn replicate(&mut self) {
        if !self.is_promoted && !self.is_cut(PRIMARY, REPLICA, self.replication_resumes_s) {
            self.replica_offset = self.offset;
            if self.now_s >= self.next_confirmation_s {
                self.confirmed_offset = self.offset;
                self.next_confirmation_s = self.now_s + 1.1;
            }
        }
    }

    fn run_sentinel(&mut self, index: usize) {
        let peers: Vec<_> = (0..3)
            .filter(|peer| *peer != index && self.reaches(index, *peer))
            .collect();
        if self.now_s >= self.sentinels[index].next_ping_s {
            self.sentinels[index].next_ping_s += 1.0;
            if !self.is_cut(index, PRIMARY, self.sentinels[index].resumes_s) {
                self.sentinels[index].heard_s = self.now_s;
            }
            if self.misses_primary(index) && peers.iter().any(|peer| self.misses_primary(*peer)) {
                self.sentinels[index].vote_s = Some(self.now_s);
            }
            if peers
                .iter()
                .any(|peer| self.has_passed(self.sentinels[*peer].names_replica_at_s))
            {
                self.sentinels[index].names_replica_at_s.get_or_insert(self.now_s);
            }
        }
        let has_quorum = self.sentinels[index]
            .vote_s
            .is_some_and(|vote_s| self.now_s - vote_s < 5.0);
        let has_leader = self.sentinels.iter().any(|sentinel| sentinel.promotes_at_s.is_some());
        if has_quorum && self.misses_primary(index) && !has_leader {
            self.sentinels[index].promotes_at_s = Some(self.now_s + self.dice.up_to(4.0));
        }
        if self.has_passed(self.sentinels[index].promotes_at_s) && !self.is_promoted {
            self.is_promoted = true;
            self.sentinels[index].names_replica_at_s = Some(self.now_s + self.dice.up_to(1.0));
        }
    }

    fn ask_sentinel(&self, index: usize) -> SentinelReport {
        let sentinel = &self.sentinels[index];
        let names_replica = self.has_passed(sentinel.names_replica_at_s);
        SentinelReport {
            primary: if names_replica { "replica" } else { "primary" }.to_owned(),
            epoch: names_replica.into(),
            is_failing_over: sentinel.promotes_at_s.is_some() && !names_replica,
            heard_s: sentinel.heard_s,
        }
    }
}

#[derive(Debug, Default)]
struct Outcome {
    lost: u64,
    longest_wait_s: f64,
    was_alone: bool,
    ends_alone: bool,
}

/// `may_acknowledge` gets the rules' state, the time of the write, and the present.
fn simulate(mut world: World, relay: usize, may_acknowledge: fn(&CacheState, f64, f64) -> bool) -> Outcome {
    let mut state = CacheState::new(3);
    let mut outcome = Outcome::default();
    // For each Sentinel: when it was asked, and when that attempt ends.
    let mut attempts: [(f64, f64); 3] = std::array::from_fn(|_| (0.0, world.dice.up_to(0.25)));
    let mut next_look_s = 0.0;
    let mut waiting = Vec::new();
    let mut acknowledged = 0;
    while world.now_s < 30.0 {
        world.now_s += TICK_S;
        let now_s = world.now_s;
        for (index, (asked_s, ends_s)) in attempts.iter_mut().enumerate() {
            world.run_sentinel(index);
            if now_s < *ends_s {
                continue;
            }
            if *asked_s > 0.0 {
                state.record_sentinel(index, std::mem::take(asked_s), None, now_s);
                *ends_s = now_s + 0.25;
            } else if world.reaches(relay, index) {
                state.record_sentinel(index, now_s, Some(world.ask_sentinel(index)), now_s);
                *ends_s = now_s + 0.25;
            } else {
                *asked_s = now_s;
                *ends_s = now_s + 2.5;
            }
        }
        if state.primary() != Some("primary") || !world.reaches(relay, PRIMARY) {
            waiting.clear();
            world.replicate();
            continue;
        }
        world.offset += 1;
        waiting.push((now_s, world.offset));
        world.replicate();
        if now_s >= next_look_s {
            next_look_s = now_s + 0.25;
            let report = ReplicationReport {
                offset: world.offset,
                replica_offset: (!world.is_promoted).then_some(world.confirmed_offset),
            };
            state.record_replication(now_s, Some(report), now_s);
        }
        for (written_s, offset) in waiting.extract_if(.., |task| may_acknowledge(&state, task.0, now_s)) {
            acknowledged = acknowledged.max(offset);
            outcome.longest_wait_s = outcome.longest_wait_s.max(now_s - written_s);
        }
        outcome.was_alone |= state.is_alone();
    }
    outcome.ends_alone = state.is_alone();
    if world.is_promoted {
        outcome.lost = acknowledged.saturating_sub(world.replica_offset);
    }
    outcome
}

fn by_the_rules(state: &CacheState, written_s: f64, _now_s: f64) -> bool {
    state.may_acknowledge(written_s)
}

/// Yields each case in which tasks were lost.
fn list_losses(may_acknowledge: fn(&CacheState, f64, f64) -> bool) -> impl Iterator<Item = String> {
    let faults = [
        Fault::CutOff(PRIMARY),
        Fault::CutOffFromNodes(PRIMARY),
        Fault::CutOff(REPLICA),
        Fault::CutOff(WITNESS),
        Fault::BetweenServers,
    ];
    (0..4500_u64).filter_map(move |seed| {
        let fault = faults[seed as usize % faults.len()];
        let relay = [PRIMARY, REPLICA, APPLICATION][seed as usize % 3];
        // The hard cases end while the Sentinels decide.
        let lasts_s = Dice(!seed).up_to(12.0);
        let lost = simulate(World::new(seed, fault, lasts_s), relay, may_acknowledge).lost;
        (lost > 0).then(|| format!("seed {seed}: {fault:?} for {lasts_s:.1} s, relay on {relay}: {lost} lost"))
    })
}

#[test]
fn no_single_fault_loses_an_acknowledged_task() {
    assert_eq!(list_losses(by_the_rules).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn a_plain_timeout_would_lose_tasks() {
    let after_three_seconds =
        |state: &CacheState, written_s, now_s| state.may_acknowledge(written_s) || now_s - written_s > 3.0;
    assert!(list_losses(after_three_seconds).next().is_some());
}

#[test]
fn a_healthy_primary_is_never_alone() {
    for seed in 0..50 {
        assert!(!simulate(World::new(seed, Fault::None, 0.0), APPLICATION, by_the_rules).was_alone);
    }
}

#[test]
fn without_the_replica_tasks_wait_under_four_seconds_and_its_return_counts() {
    for seed in 0..200 {
        let fault = [Fault::CutOff(REPLICA), Fault::BetweenServers][seed as usize % 2];
        let outcome = simulate(World::new(seed, fault, 12.0), APPLICATION, by_the_rules);
        assert!(outcome.was_alone && !outcome.ends_alone, "seed {seed}: {outcome:?}");
        assert!(outcome.longest_wait_s < 4.0, "seed {seed}: {outcome:?}");
    }
}
