//! Counts the errors that clients got, by SQLSTATE, and keeps the latest message of each kind.

use serde::Serialize;

/// Stands for a SQLSTATE when a client hangs up after more than `GIVES_UP_S` without an answer.
pub const GAVE_UP: &str = "FM000";
pub const GIVES_UP_S: f64 = 5.0;

/// `RAISE` can invent any SQLSTATE, so the table has a limit.
const MOST_KINDS: usize = 64;
const MOST_BYTES: usize = 300;

/// How the `application_name` of a tool begins that a person runs, and no customer waits for.
const TOOLS: [&str; 17] = [
    "psql",
    "pgcli",
    "pgadmin",
    "dbeaver",
    "datagrip",
    "pycharm",
    "intellij idea",
    "tableplus",
    "postico",
    "navicat",
    "beekeeper",
    "dbvisualizer",
    "heidisql",
    "pgweb",
    "pg_dump",
    "pg_restore",
    "pg_isready",
];

/// Whether this `application_name` is that of an interactive tool, with or without its version.
pub fn is_interactive_tool(application: &[u8]) -> bool {
    TOOLS.iter().any(|tool| {
        let Some((front, rest)) = application.split_at_checked(tool.len()) else {
            return false;
        };
        let ends = |next: &u8| *next == b' ' || *next == b'.' || next.is_ascii_digit();
        front.eq_ignore_ascii_case(tool.as_bytes()) && rest.first().is_none_or(ends)
    })
}

/// How often clients got one kind of error.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ErrorCount {
    pub sqlstate: String,
    pub by_hand: bool,
    pub count: u64,
    /// The primary message of the latest one. The detail may quote whole rows, and is never kept.
    pub message: String,
    #[serde(skip)]
    last_s: f64,
}

/// The errors of one pool, or those of all logins.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(transparent)]
pub struct ErrorCounts(Vec<ErrorCount>);

impl ErrorCounts {
    /// Counts an error. A full table drops its oldest kind, so that a new fault is always seen.
    pub fn record(&mut self, sqlstate: &str, message: &[u8], by_hand: bool, now_s: f64) {
        let is_full = self.0.len() >= MOST_KINDS && self.find(sqlstate, by_hand).is_none();
        if is_full {
            self.0.sort_by(|a, b| b.last_s.total_cmp(&a.last_s));
            self.0.pop();
        }
        self.merge_count(ErrorCount {
            sqlstate: sqlstate.to_owned(),
            by_hand,
            count: 1,
            message: truncate_message(message),
            last_s: now_s,
        });
    }

    /// Adds another shard's counts.
    pub fn add_shard(&mut self, other: &Self) {
        for one in &other.0 {
            self.merge_count(one.clone());
        }
    }

    fn find(&mut self, sqlstate: &str, by_hand: bool) -> Option<&mut ErrorCount> {
        let mut all = self.0.iter_mut();
        all.find(|one| one.sqlstate == sqlstate && one.by_hand == by_hand)
    }

    fn merge_count(&mut self, new: ErrorCount) {
        let Some(known) = self.find(&new.sqlstate, new.by_hand) else {
            return self.0.push(new);
        };
        known.count += new.count;
        if new.last_s >= known.last_s {
            (known.message, known.last_s) = (new.message, new.last_s);
        }
    }
}

/// The message as UTF-8 of at most `MOST_BYTES`. The client's encoding may be another.
fn truncate_message(message: &[u8]) -> String {
    let mut text = String::from_utf8_lossy(&message[..message.len().min(MOST_BYTES)]).into_owned();
    while text.len() > MOST_BYTES {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(counts: &ErrorCounts) -> Vec<(&str, bool, u64, &str)> {
        let all = counts.0.iter();
        all.map(|one| (&*one.sqlstate, one.by_hand, one.count, &*one.message))
            .collect()
    }

    #[test]
    fn shards_are_summed_by_kind_with_the_latest_message() {
        let (mut first, mut second) = (ErrorCounts::default(), ErrorCounts::default());
        first.record("42P01", b"oldest", false, 1.0);
        first.record("42P01", b"latest", false, 3.0);
        second.record("42P01", b"older", false, 2.0);
        second.record("42P01", b"typed", true, 4.0);
        first.add_shard(&second);
        assert_eq!(
            told(&first),
            [("42P01", false, 3, "latest"), ("42P01", true, 1, "typed")]
        );
    }

    #[test]
    fn a_full_table_drops_the_kind_that_was_seen_longest_ago() {
        let mut counts = ErrorCounts::default();
        for number in 0..1000 {
            counts.record("23505", b"", false, f64::from(number));
            counts.record(&format!("U{number:04}"), b"", false, f64::from(number));
        }
        counts.record("XX001", b"damaged", false, 1000.0);
        let told = told(&counts);
        assert_eq!(told.len(), MOST_KINDS);
        assert!(told.contains(&("23505", false, 1000, "")));
        assert!(told.contains(&("XX001", false, 1, "damaged")));
    }

    #[test]
    fn a_message_is_cut_between_characters_in_any_encoding() {
        let long = format!("x{}", "ä".repeat(400));
        assert_eq!(truncate_message(long.as_bytes()), long[..299]);
        assert_eq!(truncate_message(&[0xe4; 400]), "\u{fffd}".repeat(100));
    }

    #[test]
    fn tools_are_known_with_their_versions_and_applications_are_not() {
        let tools = ["psql", "pgAdmin 4 - CONN:1", "DBeaver 24.1 - Main", "DataGrip 2024.1"];
        assert!(tools.iter().all(|name| is_interactive_tool(name.as_bytes())));
        let applications = ["", "gunicorn", "psqlodbc", "PostgreSQL JDBC Driver"];
        assert!(!applications.iter().any(|name| is_interactive_tool(name.as_bytes())));
    }
}
