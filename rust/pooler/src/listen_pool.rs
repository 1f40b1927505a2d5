//! Tracks which clients of a pool listen on which channel, and which channels the shared listener
//! has.
//!
//! One connection listens on the channels of all clients. It answers commands in order, so each
//! channel is either new, requested or active.
//!
//! Rules
//! - A channel is active only once its LISTEN is answered.
//! - A channel is dropped when its last client leaves it.
//! - If the connection is lost, no channel is active. Clients of an active channel then have a gap,
//!   in which notifications are lost. A client that still waits for its first channel has none.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::listen_client::Channel;
use crate::pool::ClientId;

/// The most channels that one client, and one pool, may share. A further LISTEN stays on the
/// client's own server.
const MOST_OF_CLIENT: usize = 1_000;
const MOST_OF_POOL: usize = 10_000;

/// Whether the listener has a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Has {
    Yes,
    /// The LISTEN is not answered yet.
    NotYet,
    /// The channel was refused, or no client has requested it.
    Never,
}

/// A command for the listener's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Listen(Channel),
    Unlisten(Channel),
    /// Does nothing. Its answer arrives after all earlier notifications.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    Asked(u64),
    There,
    Refused,
}

#[derive(Debug)]
struct Wanted {
    by: BTreeSet<ClientId>,
    state: State,
}

/// A command that is not answered yet.
#[derive(Debug)]
enum Asked {
    Listen(Channel, u64),
    Unlisten,
    /// A `Command::Nothing` for this client. `None` if the client has gone.
    Fence(Option<ClientId>),
}

/// The clients that an answer concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answered {
    /// The clients that waited for the channel, whether it was accepted or refused.
    pub woken: Vec<ClientId>,
    /// This client has received all notifications from before its `fence` call.
    pub fenced: Option<ClientId>,
}

/// The channels of one pool.
#[derive(Debug, Default)]
pub struct Channels {
    wanted: BTreeMap<Channel, Wanted>,
    /// The number of channels of each client.
    counts: BTreeMap<ClientId, usize>,
    /// The channels whose change has not been sent to the server.
    changed: BTreeSet<Channel>,
    fences: Vec<Option<ClientId>>,
    asked: VecDeque<Asked>,
    number: u64,
}

impl Channels {
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The number of channels in use, and the number of listening clients.
    pub fn counts(&self) -> (usize, usize) {
        let used = self.wanted.values().filter(|wanted| !wanted.by.is_empty());
        (used.count(), self.counts.len())
    }

    /// Subscribes a client to a channel. Repeating the call changes nothing.
    pub fn add(&mut self, client: ClientId, channel: &[u8]) -> Has {
        let has = self.has(channel);
        if self.is_by(client, channel) {
            return has;
        }
        let count = self.counts.get(&client).copied().unwrap_or(0);
        let is_new = !self.wanted.contains_key(channel);
        let is_full = count >= MOST_OF_CLIENT || (is_new && self.wanted.len() >= MOST_OF_POOL);
        if is_full || (!is_new && has == Has::Never) {
            return Has::Never;
        }
        *self.counts.entry(client).or_default() += 1;
        let wanted = self.wanted.entry(channel.to_vec()).or_insert(Wanted {
            by: BTreeSet::new(),
            state: State::New,
        });
        wanted.by.insert(client);
        if is_new {
            self.changed.insert(channel.to_vec());
        }
        self.has(channel)
    }

    /// Unsubscribes a client from a channel.
    pub fn remove(&mut self, client: ClientId, channel: &[u8]) {
        let Some(wanted) = self.wanted.get_mut(channel) else {
            return;
        };
        if !wanted.by.remove(&client) {
            return;
        }
        if wanted.by.is_empty() {
            self.changed.insert(channel.to_vec());
        }
        if let Some(count) = self.counts.get_mut(&client) {
            *count -= 1;
            if *count == 0 {
                self.counts.remove(&client);
            }
        }
    }

    pub fn has(&self, channel: &[u8]) -> Has {
        match self.wanted.get(channel).map(|wanted| wanted.state) {
            Some(State::There) => Has::Yes,
            Some(State::New | State::Asked(_)) => Has::NotYet,
            Some(State::Refused) | None => Has::Never,
        }
    }

    /// The clients that listen on a channel.
    pub fn by(&self, channel: &[u8]) -> impl Iterator<Item = ClientId> + '_ {
        let wanted = self.wanted.get(channel).into_iter();
        wanted.flat_map(|wanted| wanted.by.iter().copied())
    }

    /// Asks to wake the client when all notifications up to now have arrived.
    pub fn fence(&mut self, client: ClientId) {
        self.fences.push(Some(client));
    }

    /// Cancels the client's fences, so that they can't be mistaken for later ones if it listens
    /// again.
    pub fn forget_fences(&mut self, client: ClientId) {
        let asked = self.asked.iter_mut().filter_map(|asked| match asked {
            Asked::Fence(of) => Some(of),
            Asked::Listen(..) | Asked::Unlisten => None,
        });
        for of in self.fences.iter_mut().chain(asked) {
            *of = of.filter(|known| *known != client);
        }
    }

    /// Returns the commands to send now. The server answers each of them, in this order.
    pub fn to_say(&mut self) -> Vec<Command> {
        let mut commands = Vec::new();
        for channel in std::mem::take(&mut self.changed) {
            let Some(wanted) = self.wanted.get_mut(&channel) else {
                continue;
            };
            let is_told = !matches!(wanted.state, State::New | State::Refused);
            match (wanted.by.is_empty(), is_told) {
                (true, _) => {
                    self.wanted.remove(&channel);
                    if is_told {
                        self.asked.push_back(Asked::Unlisten);
                        commands.push(Command::Unlisten(channel));
                    }
                }
                (false, false) => {
                    self.number += 1;
                    wanted.state = State::Asked(self.number);
                    self.asked
                        .push_back(Asked::Listen(channel.clone(), self.number));
                    commands.push(Command::Listen(channel));
                }
                (false, true) => (),
            }
        }
        for client in self.fences.drain(..) {
            self.asked.push_back(Asked::Fence(client));
            commands.push(Command::Nothing);
        }
        commands
    }

    /// Whether an answer is outstanding.
    pub fn is_asked(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Handles the answer to the oldest command. `refused` means that it was an error.
    pub fn on_answer(&mut self, refused: bool) -> Answered {
        match self.asked.pop_front() {
            Some(Asked::Listen(channel, number)) => {
                // The channel may have been dropped and requested again since then.
                let wanted = self.wanted.get_mut(&channel);
                let Some(wanted) = wanted.filter(|found| found.state == State::Asked(number))
                else {
                    return Answered::default();
                };
                wanted.state = if refused {
                    State::Refused
                } else {
                    State::There
                };
                Answered {
                    woken: wanted.by.iter().copied().collect(),
                    fenced: None,
                }
            }
            Some(Asked::Fence(client)) => Answered {
                woken: Vec::new(),
                fenced: client,
            },
            Some(Asked::Unlisten) | None => Answered::default(),
        }
    }

    /// Handles a lost connection: every channel must be requested again. Returns the clients that
    /// have a gap.
    pub fn on_lost(&mut self) -> BTreeSet<ClientId> {
        let mut gaps = BTreeSet::new();
        self.asked.clear();
        self.fences.clear();
        self.changed.clear();
        self.wanted.retain(|_, wanted| !wanted.by.is_empty());
        for (channel, wanted) in &mut self.wanted {
            if wanted.state == State::There {
                gaps.extend(&wanted.by);
            }
            wanted.state = State::New;
            self.changed.insert(channel.clone());
        }
        gaps
    }

    /// The clients that wait for a channel to become active.
    pub fn waiting(&self) -> BTreeSet<ClientId> {
        let waits = |wanted: &&Wanted| matches!(wanted.state, State::New | State::Asked(_));
        let all = self.wanted.values().filter(waits);
        all.flat_map(|wanted| wanted.by.iter().copied()).collect()
    }

    fn is_by(&self, client: ClientId, channel: &[u8]) -> bool {
        let wanted = self.wanted.get(channel);
        wanted.is_some_and(|wanted| wanted.by.contains(&client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ClientId = ClientId(1);
    const TWO: ClientId = ClientId(2);

    fn listen(name: &str) -> Command {
        Command::Listen(name.as_bytes().to_vec())
    }

    fn unlisten(name: &str) -> Command {
        Command::Unlisten(name.as_bytes().to_vec())
    }

    #[test]
    fn pitfall_07_a_channel_is_asked_for_once_and_there_when_that_is_answered() {
        let mut channels = Channels::default();
        assert_eq!(channels.add(ONE, b"a"), Has::NotYet);
        assert_eq!(channels.add(TWO, b"a"), Has::NotYet);
        assert_eq!(channels.to_say(), [listen("a")]);
        assert_eq!(channels.to_say(), []);
        assert_eq!(channels.has(b"a"), Has::NotYet);
        assert_eq!(channels.on_answer(false).woken, [ONE, TWO]);
        assert_eq!(channels.add(ONE, b"a"), Has::Yes);
        assert_eq!(channels.by(b"a").collect::<Vec<_>>(), [ONE, TWO]);
    }

    #[test]
    fn pitfall_07_a_channel_is_given_up_with_the_last_who_listens() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.add(TWO, b"a");
        channels.to_say();
        channels.remove(ONE, b"a");
        channels.remove(ONE, b"a");
        assert_eq!(channels.to_say(), []);
        channels.remove(TWO, b"a");
        assert_eq!(channels.to_say(), [unlisten("a")]);
        assert!(channels.is_empty());
        assert_eq!(channels.counts(), (0, 0));
    }

    #[test]
    fn pitfall_07_what_is_given_up_and_wanted_again_is_not_there_by_the_first_answer() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.to_say();
        channels.remove(ONE, b"a");
        assert_eq!(channels.to_say(), [unlisten("a")]);
        assert_eq!(channels.add(TWO, b"a"), Has::NotYet);
        assert_eq!(channels.to_say(), [listen("a")]);
        assert_eq!(channels.on_answer(false), Answered::default());
        assert_eq!(channels.on_answer(false), Answered::default());
        assert_eq!(channels.has(b"a"), Has::NotYet);
        assert_eq!(channels.on_answer(false).woken, [TWO]);
        assert_eq!(channels.has(b"a"), Has::Yes);
    }

    #[test]
    fn pitfall_07_who_changes_its_mind_in_time_is_not_heard_of() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.remove(ONE, b"a");
        assert_eq!(channels.to_say(), []);
        channels.add(ONE, b"a");
        channels.to_say();
        channels.on_answer(false);
        channels.remove(ONE, b"a");
        assert_eq!(channels.add(TWO, b"a"), Has::Yes);
        assert_eq!(channels.to_say(), []);
    }

    #[test]
    fn pitfall_07_a_lost_connection_is_a_gap_for_those_who_had_something_and_not_for_who_waits() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.to_say();
        channels.on_answer(false);
        channels.add(TWO, b"b");
        channels.to_say();
        channels.remove(TWO, b"c");
        assert_eq!(channels.on_lost(), [ONE].into());
        assert_eq!(channels.waiting(), [ONE, TWO].into());
        assert_eq!(channels.to_say(), [listen("a"), listen("b")]);
        assert_eq!(channels.on_lost(), [].into(), "they have heard of it");
    }

    #[test]
    fn a_channel_that_the_server_refuses_is_never_there() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.to_say();
        assert_eq!(channels.on_answer(true).woken, [ONE]);
        assert_eq!(channels.has(b"a"), Has::Never);
        assert_eq!(channels.add(TWO, b"a"), Has::Never);
        channels.remove(ONE, b"a");
        assert_eq!(channels.to_say(), []);
        assert_eq!(channels.add(TWO, b"a"), Has::NotYet);
    }

    #[test]
    fn a_fence_of_who_has_gone_is_nobodys() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.fence(TWO);
        channels.to_say();
        channels.fence(TWO);
        channels.forget_fences(TWO);
        channels.to_say();
        channels.fence(TWO);
        channels.to_say();
        let fenced: Vec<_> = (0..4).map(|_| channels.on_answer(false).fenced).collect();
        assert_eq!(fenced, [None, None, None, Some(TWO)]);
    }

    #[test]
    fn a_fence_is_passed_when_what_was_asked_before_it_is_answered() {
        let mut channels = Channels::default();
        channels.add(ONE, b"a");
        channels.fence(TWO);
        assert_eq!(channels.to_say(), [listen("a"), Command::Nothing]);
        assert_eq!(channels.on_answer(false).fenced, None);
        assert_eq!(channels.on_answer(false).fenced, Some(TWO));
        assert!(!channels.is_asked());
    }

    #[test]
    fn a_client_shares_so_many_channels_and_no_more() {
        let mut channels = Channels::default();
        for number in 0..MOST_OF_CLIENT {
            let name = number.to_string();
            assert_eq!(channels.add(ONE, name.as_bytes()), Has::NotYet);
        }
        assert_eq!(channels.add(ONE, b"more"), Has::Never);
        assert_eq!(channels.add(TWO, b"more"), Has::NotYet);
    }
}
