//! Tracks a client's LISTEN channels through its transactions, for the pool's shared listener.
//!
//! LISTEN and UNLISTEN run on the client's current server, so Postgres itself decides about errors
//! and rollbacks. This module only records the result.
//!
//! Rules
//! - A statement counts from its `CommandComplete`, and takes effect when its transaction commits.
//! - ROLLBACK undoes all changes. ROLLBACK TO undoes those after the savepoint.
//! - The channel is requested when the LISTEN is sent. So the shared listener has it before the
//!   transaction can commit, and no notification after the commit is missed.
//!
//! Source: `async.c`, `AtCommit_Notify`, `AtSubAbort_Notify`.

use std::collections::BTreeSet;

use crate::lexer::Token;

/// A channel's name, as the server stores it.
pub type Channel = Vec<u8>;

/// The server truncates names to this many bytes (`NAMEDATALEN`).
const LONGEST_NAME: usize = 63;

/// Reads the channel after LISTEN. `None` for invalid syntax, and for a name that is not ASCII if
/// the server would fold or truncate it.
pub fn parse_listen(rest: &[Token]) -> Option<Channel> {
    match rest {
        [Token::Word(word)] if word.is_ascii() => Some(truncate_name(word.to_ascii_lowercase())),
        [Token::Quoted(name)] if name.is_ascii() || name.len() <= LONGEST_NAME => Some(truncate_name(name.clone())),
        _ => None,
    }
}

/// Reads the channel after UNLISTEN. `Some(None)` means all channels.
pub fn parse_unlisten(rest: &[Token]) -> Option<Option<Channel>> {
    match rest {
        [Token::Sign(b'*')] => Some(None),
        [name] => Some(Some(truncate_name(name.name()?))),
        _ => None,
    }
}

fn truncate_name(mut name: Channel) -> Channel {
    name.truncate(LONGEST_NAME);
    name
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ListenChange {
    Listen(Channel),
    Unlisten(Channel),
    UnlistenAll,
}

/// One client's channels, and its uncommitted changes to them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListenState {
    channels: BTreeSet<Channel>,
    /// The transaction's changes, in order.
    changes: Vec<ListenChange>,
    /// Each savepoint's name, with the length of `changes` at that point. A savepoint that is
    /// missing here is older than the first change.
    savepoints: Vec<(Vec<u8>, usize)>,
    asked: Vec<Channel>,
    /// The client has sent a NOTIFY, which it may receive itself.
    notifies: bool,
    /// The client has sent the COMMIT of a transaction that changes its channels.
    commits: bool,
}

impl ListenState {
    /// Whether the client listens on this channel.
    pub fn listens_on(&self, channel: &[u8]) -> bool {
        self.channels.contains(channel)
    }

    /// Whether the client has no channel and no pending change. Call it while nothing is in flight.
    pub fn is_unused(&self) -> bool {
        self.channels.is_empty() && self.changes.is_empty() && self.asked.is_empty()
    }

    /// Whether the transaction has uncommitted changes to the channels.
    pub fn has_uncommitted(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Records that a LISTEN was sent.
    pub fn on_listen_sent(&mut self, channel: Channel) {
        self.asked.push(channel);
    }

    pub fn take_new_channels(&mut self) -> Vec<Channel> {
        std::mem::take(&mut self.asked)
    }

    /// Records that a statement that notifies was sent.
    pub fn on_notify_sent(&mut self) {
        self.notifies = true;
    }

    pub fn take_notify_sent(&mut self) -> bool {
        std::mem::take(&mut self.notifies)
    }

    /// Records that a COMMIT was sent.
    pub fn on_commit_sent(&mut self) {
        self.commits = self.has_uncommitted();
    }

    pub fn take_commit_sent(&mut self) -> bool {
        std::mem::take(&mut self.commits)
    }

    pub fn listen(&mut self, channel: Channel) {
        self.changes.push(ListenChange::Listen(channel));
    }

    pub fn unlisten(&mut self, channel: Channel) {
        self.changes.push(ListenChange::Unlisten(channel));
    }

    /// Records `UNLISTEN *` or DISCARD ALL.
    pub fn unlisten_all(&mut self) {
        self.changes.push(ListenChange::UnlistenAll);
    }

    pub fn add_savepoint(&mut self, name: &[u8]) {
        self.savepoints.push((name.to_vec(), self.changes.len()));
    }

    /// Undoes the changes since the savepoint. Keeps the savepoint, and drops later ones.
    pub fn rollback_to(&mut self, name: &[u8]) {
        let at = self.find_savepoint(name);
        let length = at.map_or(0, |at| self.savepoints[at].1);
        self.changes.truncate(length);
        self.savepoints.truncate(at.map_or(0, |at| at + 1));
    }

    pub fn release_savepoint(&mut self, name: &[u8]) {
        let at = self.find_savepoint(name).unwrap_or(0);
        self.savepoints.truncate(at);
    }

    pub fn commit(&mut self) {
        for change in self.changes.drain(..) {
            match change {
                ListenChange::Listen(channel) => drop(self.channels.insert(channel)),
                ListenChange::Unlisten(channel) => drop(self.channels.remove(&channel)),
                ListenChange::UnlistenAll => self.channels.clear(),
            }
        }
        self.savepoints.clear();
    }

    pub fn rollback(&mut self) {
        self.changes.clear();
        self.savepoints.clear();
    }

    fn find_savepoint(&self, name: &[u8]) -> Option<usize> {
        self.savepoints.iter().rposition(|(found, _)| found == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(channels: &[&str]) -> ListenState {
        let mut listening = ListenState::default();
        for channel in channels {
            listening.listen(channel.as_bytes().to_vec());
        }
        listening.commit();
        listening
    }

    fn heard(listening: &ListenState) -> Vec<&str> {
        let names = listening.channels.iter();
        names.map(|name| std::str::from_utf8(name).unwrap()).collect()
    }

    #[test]
    fn pitfall_07_a_listen_counts_when_its_transaction_is_committed() {
        let mut client = listening(&["a"]);
        client.listen(b"b".to_vec());
        client.unlisten(b"a".to_vec());
        assert_eq!(heard(&client), ["a"]);
        client.rollback();
        client.commit();
        assert_eq!(heard(&client), ["a"]);
        client.listen(b"b".to_vec());
        client.unlisten(b"a".to_vec());
        client.commit();
        assert_eq!(heard(&client), ["b"]);
    }

    #[test]
    fn pitfall_07_what_is_said_last_counts_and_twice_is_once() {
        let mut client = listening(&["a", "a", "b"]);
        assert_eq!(heard(&client), ["a", "b"]);
        client.unlisten_all();
        client.listen(b"c".to_vec());
        client.commit();
        assert_eq!(heard(&client), ["c"]);
        client.unlisten_all();
        client.commit();
        assert!(client.is_unused());
    }

    #[test]
    fn pitfall_07_a_rollback_to_a_savepoint_takes_back_what_came_after_it() {
        let mut client = listening(&[]);
        client.listen(b"a".to_vec());
        client.add_savepoint(b"s");
        client.listen(b"b".to_vec());
        client.add_savepoint(b"s");
        client.listen(b"c".to_vec());
        client.rollback_to(b"s");
        client.release_savepoint(b"s");
        client.listen(b"d".to_vec());
        client.commit();
        assert_eq!(heard(&client), ["a", "b", "d"]);
        client.add_savepoint(b"s");
        client.unlisten_all();
        client.add_savepoint(b"t");
        client.rollback_to(b"s");
        client.commit();
        assert_eq!(heard(&client), ["a", "b", "d"]);
    }

    #[test]
    fn pitfall_07_a_savepoint_from_before_the_first_listen_is_before_all_of_it() {
        let mut client = ListenState::default();
        client.listen(b"a".to_vec());
        client.add_savepoint(b"inner");
        client.rollback_to(b"outer");
        client.commit();
        assert!(client.is_unused());
    }
}
