//! Says whose WAL a log holds. The witness can read it, and each piece is bound to it.

use std::io;

use serde::{Deserialize, Serialize};

use crate::{Lsn, invalid_data};

pub const FORMAT: u32 = 1;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub system_identifier: String,
    pub term: u64,
    pub timeline: u32,
    pub segment_bytes: u64,
    /// The text of the history file of this timeline. Timeline 1 has none.
    pub history: String,
}

impl Header {
    pub fn parse(bytes: &[u8]) -> io::Result<Self> {
        let header: Self = serde_json::from_slice(bytes)?;
        if header.format != FORMAT {
            return Err(invalid_data(format!(
                "the log has format {}, which needs another release",
                header.format
            )));
        }
        // These are the sizes that initdb takes.
        if !header.segment_bytes.is_power_of_two() || !(1 << 20..=1 << 30).contains(&header.segment_bytes) {
            return Err(invalid_data("the log's header has no valid segment size"));
        }
        Ok(header)
    }

    /// Each earlier timeline with its end, the oldest first (manual, "Timelines").
    pub fn ancestors(&self) -> Vec<(u32, Lsn)> {
        let parse_line = |line: &str| {
            let mut words = line.split_whitespace();
            Some((words.next()?.parse().ok()?, parse_lsn(words.next()?)?))
        };
        self.history.lines().filter_map(parse_line).collect()
    }

    pub fn segment_start(&self, at: Lsn) -> Lsn {
        at - at % self.segment_bytes
    }

    /// The timeline whose file holds this position, and the position at which another one's does.
    ///
    /// The segment with a fork belongs to the new timeline, as in a recovery.
    pub fn find_timeline(&self, at: Lsn) -> (u32, Lsn) {
        let mut ends = (self.ancestors().into_iter()).map(|(timeline, end)| (timeline, self.segment_start(end)));
        ends.find(|(_, end)| at < *end).unwrap_or((self.timeline, Lsn::MAX))
    }

    /// The name that Postgres gives the file with this position.
    pub fn segment_name(&self, at: Lsn) -> String {
        let (timeline, _) = self.find_timeline(at);
        let low = (at & 0xFFFF_FFFF) / self.segment_bytes;
        format!("{timeline:08X}{:08X}{low:08X}", at >> 32)
    }

    /// Whether both logs claim the same WAL. A leader that starts again may get a new term.
    pub fn has_same_timeline(&self, other: &Self) -> bool {
        (&self.system_identifier, self.timeline, &self.history)
            == (&other.system_identifier, other.timeline, &other.history)
    }

    /// Up to where an older log's timeline belongs to this history. 0: nowhere.
    pub fn find_shared_end(&self, older: &Self) -> Lsn {
        if self.has_same_timeline(older) {
            return Lsn::MAX;
        }
        match self.ancestors().strip_prefix(&older.ancestors()[..]) {
            Some(later @ [(timeline, _), ..])
                if *timeline == older.timeline && self.system_identifier == older.system_identifier =>
            {
                later.iter().map(|(_, end)| *end).min().unwrap_or(0)
            }
            _ => 0,
        }
    }

    /// Whether a log with this header, which has reached `end`, makes an older log needless.
    ///
    /// WAL after an ordinary fork was never acknowledged. A forced failover and a restore in place
    /// skip a timeline's number. WAL after such a fork may hold commits, so it stays (I10).
    pub fn supersedes(&self, end: Lsn, older: &Self, older_end: Lsn) -> bool {
        if older.system_identifier != self.system_identifier {
            return false;
        }
        if older.timeline == self.timeline {
            return self.has_same_timeline(older) && end >= older_end;
        }
        let ancestors = self.ancestors();
        let Some(index) = ancestors.iter().position(|(timeline, _)| *timeline == older.timeline) else {
            return false;
        };
        let fork = ancestors[index].1;
        let child = ancestors.get(index + 1).map_or(self.timeline, |next| next.0);
        end >= fork && (older_end <= fork || older.timeline.checked_add(1) == Some(child))
    }
}

pub fn parse_lsn(text: &str) -> Option<Lsn> {
    let (high, low) = text.split_once('/')?;
    let parse_half = |half| u32::from_str_radix(half, 16).ok().map(u64::from);
    Some(parse_half(high)? << 32 | parse_half(low)?)
}

pub fn format_lsn(at: Lsn) -> String {
    format!("{:X}/{:X}", at >> 32, at & 0xFFFF_FFFF)
}
