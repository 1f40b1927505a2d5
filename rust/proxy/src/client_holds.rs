//! Remembers when clients were held, so that a pause between two reports keeps its true times.

use serde::Serialize;

const MOST: usize = 16;

/// Waits that overlap. Its times are seconds since the shard started.
#[derive(Clone, Debug, PartialEq, Serialize)]
struct Pause {
    began_s: f64,
    ended_s: f64,
    clients: u64,
}

/// The last pauses of one shard, oldest first, or those of several shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Pauses(Vec<Pause>);

impl Pauses {
    /// Counts a wait that has just ended. It joins all the pauses that it overlaps.
    pub fn record_wait(&mut self, began_s: f64, waited_s: f64) {
        if waited_s <= 0.0 {
            return;
        }
        let mut pause = Pause {
            began_s,
            ended_s: began_s + waited_s,
            clients: 1,
        };
        while let Some(last) = self.0.last().filter(|last| last.ended_s >= pause.began_s) {
            pause.began_s = pause.began_s.min(last.began_s);
            pause.clients += last.clients;
            self.0.pop();
        }
        if self.0.len() >= MOST {
            self.0.remove(0);
        }
        self.0.push(pause);
    }

    /// Adds another shard's pauses, without joining them.
    pub fn add_shard(&mut self, other: Self) {
        self.0.extend(other.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_that_overlap_are_one_pause_and_only_the_last_pauses_are_kept() {
        let mut pauses = Pauses::default();
        for second in 0..20 {
            pauses.record_wait(f64::from(second), 0.25);
        }
        assert_eq!(pauses.0.len(), MOST);
        pauses.record_wait(30.0, 0.0);
        pauses.record_wait(18.125, 2.0);
        let joined = Pause {
            began_s: 18.0,
            ended_s: 20.125,
            clients: 3,
        };
        assert_eq!((pauses.0.len(), pauses.0.last()), (MOST - 1, Some(&joined)));
    }
}
