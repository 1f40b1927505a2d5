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
pub enum ChannelStatus {
    Yes,
    /// The LISTEN is not answered yet.
    NotYet,
    /// The channel was refused, or no client has requested it.
    Never,
}

/// A command for the listener's connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListenerCommand {
    Listen(Channel),
    Unlisten(Channel),
    /// Does nothing. Its answer arrives after all earlier notifications.
    Nothing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListenProgress {
    New,
    Asked(u64),
    There,
    Refused,
}

#[derive(Debug)]
struct Subscription {
    by: BTreeSet<ClientId>,
    state: ListenProgress,
}

/// A command that is not answered yet.
#[derive(Debug)]
enum PendingCommand {
    Listen(Channel, u64),
    Unlisten,
    /// A `ListenerCommand::Nothing` for this client. `None` if the client has gone.
    Fence(Option<ClientId>),
}

/// The clients that an answer concerns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AffectedClients {
    /// The clients that waited for the channel, whether it was accepted or refused.
    pub woken: Vec<ClientId>,
    /// This client has received all notifications from before its `request_barrier` call.
    pub fenced: Option<ClientId>,
}

/// The channels of one pool.
#[derive(Debug, Default)]
pub struct PoolChannels {
    wanted: BTreeMap<Channel, Subscription>,
    /// The number of channels of each client.
    counts: BTreeMap<ClientId, usize>,
    /// The channels whose change has not been sent to the server.
    changed: BTreeSet<Channel>,
    fences: Vec<Option<ClientId>>,
    asked: VecDeque<PendingCommand>,
    number: u64,
}

impl PoolChannels {
    pub fn is_empty(&self) -> bool {
        self.counts.is_empty()
    }

    /// The number of channels in use, and the number of listening clients.
    pub fn counts(&self) -> (usize, usize) {
        let used = self.wanted.values().filter(|wanted| !wanted.by.is_empty());
        (used.count(), self.counts.len())
    }

    /// Subscribes a client to a channel. Repeating the call changes nothing.
    pub fn subscribe(&mut self, client: ClientId, channel: &[u8]) -> ChannelStatus {
        let has = self.status_of(channel);
        if self.is_subscribed(client, channel) {
            return has;
        }
        let count = self.counts.get(&client).copied().unwrap_or(0);
        let is_new = !self.wanted.contains_key(channel);
        let is_full = count >= MOST_OF_CLIENT || (is_new && self.wanted.len() >= MOST_OF_POOL);
        if is_full || (!is_new && has == ChannelStatus::Never) {
            return ChannelStatus::Never;
        }
        *self.counts.entry(client).or_default() += 1;
        let wanted = self.wanted.entry(channel.to_vec()).or_insert(Subscription {
            by: BTreeSet::new(),
            state: ListenProgress::New,
        });
        wanted.by.insert(client);
        if is_new {
            self.changed.insert(channel.to_vec());
        }
        self.status_of(channel)
    }

    /// Unsubscribes a client from a channel.
    pub fn unsubscribe(&mut self, client: ClientId, channel: &[u8]) {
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

    pub fn status_of(&self, channel: &[u8]) -> ChannelStatus {
        match self.wanted.get(channel).map(|wanted| wanted.state) {
            Some(ListenProgress::There) => ChannelStatus::Yes,
            Some(ListenProgress::New | ListenProgress::Asked(_)) => ChannelStatus::NotYet,
            Some(ListenProgress::Refused) | None => ChannelStatus::Never,
        }
    }

    /// The clients that listen on a channel.
    pub fn subscribers(&self, channel: &[u8]) -> impl Iterator<Item = ClientId> + use<'_> {
        let wanted = self.wanted.get(channel).into_iter();
        wanted.flat_map(|wanted| wanted.by.iter().copied())
    }

    /// Asks to wake the client when all notifications up to now have arrived.
    pub fn request_barrier(&mut self, client: ClientId) {
        self.fences.push(Some(client));
    }

    /// Cancels the client's fences, so that they can't be mistaken for later ones if it listens
    /// again.
    pub fn cancel_barriers(&mut self, client: ClientId) {
        let asked = self.asked.iter_mut().filter_map(|asked| match asked {
            PendingCommand::Fence(of) => Some(of),
            PendingCommand::Listen(..) | PendingCommand::Unlisten => None,
        });
        for of in self.fences.iter_mut().chain(asked) {
            *of = of.filter(|known| *known != client);
        }
    }

    /// Returns the commands to send now. The server answers each of them, in this order.
    pub fn take_commands(&mut self) -> Vec<ListenerCommand> {
        let mut commands = Vec::new();
        for channel in std::mem::take(&mut self.changed) {
            let Some(wanted) = self.wanted.get_mut(&channel) else {
                continue;
            };
            let is_told = !matches!(wanted.state, ListenProgress::New | ListenProgress::Refused);
            match (wanted.by.is_empty(), is_told) {
                (true, _) => {
                    self.wanted.remove(&channel);
                    if is_told {
                        self.asked.push_back(PendingCommand::Unlisten);
                        commands.push(ListenerCommand::Unlisten(channel));
                    }
                }
                (false, false) => {
                    self.number += 1;
                    wanted.state = ListenProgress::Asked(self.number);
                    self.asked
                        .push_back(PendingCommand::Listen(channel.clone(), self.number));
                    commands.push(ListenerCommand::Listen(channel));
                }
                (false, true) => (),
            }
        }
        for client in self.fences.drain(..) {
            self.asked.push_back(PendingCommand::Fence(client));
            commands.push(ListenerCommand::Nothing);
        }
        commands
    }

    /// Whether an answer is outstanding.
    pub fn awaits_answer(&self) -> bool {
        !self.asked.is_empty()
    }

    /// Handles the answer to the oldest command. `refused` means that it was an error.
    pub fn on_answer(&mut self, refused: bool) -> AffectedClients {
        match self.asked.pop_front() {
            Some(PendingCommand::Listen(channel, number)) => {
                // The channel may have been dropped and requested again since then.
                let wanted = self.wanted.get_mut(&channel);
                let Some(wanted) = wanted.filter(|found| found.state == ListenProgress::Asked(number)) else {
                    return AffectedClients::default();
                };
                wanted.state = if refused {
                    ListenProgress::Refused
                } else {
                    ListenProgress::There
                };
                AffectedClients {
                    woken: wanted.by.iter().copied().collect(),
                    fenced: None,
                }
            }
            Some(PendingCommand::Fence(client)) => AffectedClients {
                woken: Vec::new(),
                fenced: client,
            },
            Some(PendingCommand::Unlisten) | None => AffectedClients::default(),
        }
    }

    /// Handles a lost connection: every channel must be requested again. Returns the clients that
    /// have a gap.
    pub fn on_connection_lost(&mut self) -> BTreeSet<ClientId> {
        let mut gaps = BTreeSet::new();
        self.asked.clear();
        self.fences.clear();
        self.changed.clear();
        self.wanted.retain(|_, wanted| !wanted.by.is_empty());
        for (channel, wanted) in &mut self.wanted {
            if wanted.state == ListenProgress::There {
                gaps.extend(&wanted.by);
            }
            wanted.state = ListenProgress::New;
            self.changed.insert(channel.clone());
        }
        gaps
    }

    /// The clients that wait for a channel to become active.
    pub fn waiting_clients(&self) -> BTreeSet<ClientId> {
        let waits = |wanted: &&Subscription| matches!(wanted.state, ListenProgress::New | ListenProgress::Asked(_));
        let all = self.wanted.values().filter(waits);
        all.flat_map(|wanted| wanted.by.iter().copied()).collect()
    }

    fn is_subscribed(&self, client: ClientId, channel: &[u8]) -> bool {
        let wanted = self.wanted.get(channel);
        wanted.is_some_and(|wanted| wanted.by.contains(&client))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: ClientId = ClientId(1);
    const TWO: ClientId = ClientId(2);

    fn listen(name: &str) -> ListenerCommand {
        ListenerCommand::Listen(name.as_bytes().to_vec())
    }

    fn unlisten(name: &str) -> ListenerCommand {
        ListenerCommand::Unlisten(name.as_bytes().to_vec())
    }

    #[test]
    fn pitfall_07_a_channel_is_asked_for_once_and_there_when_that_is_answered() {
        let mut channels = PoolChannels::default();
        assert_eq!(channels.subscribe(ONE, b"a"), ChannelStatus::NotYet);
        assert_eq!(channels.subscribe(TWO, b"a"), ChannelStatus::NotYet);
        assert_eq!(channels.take_commands(), [listen("a")]);
        assert_eq!(channels.take_commands(), []);
        assert_eq!(channels.status_of(b"a"), ChannelStatus::NotYet);
        assert_eq!(channels.on_answer(false).woken, [ONE, TWO]);
        assert_eq!(channels.subscribe(ONE, b"a"), ChannelStatus::Yes);
        assert_eq!(channels.subscribers(b"a").collect::<Vec<_>>(), [ONE, TWO]);
    }

    #[test]
    fn pitfall_07_a_channel_is_given_up_with_the_last_who_listens() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.subscribe(TWO, b"a");
        channels.take_commands();
        channels.unsubscribe(ONE, b"a");
        channels.unsubscribe(ONE, b"a");
        assert_eq!(channels.take_commands(), []);
        channels.unsubscribe(TWO, b"a");
        assert_eq!(channels.take_commands(), [unlisten("a")]);
        assert!(channels.is_empty());
        assert_eq!(channels.counts(), (0, 0));
    }

    #[test]
    fn pitfall_07_what_is_given_up_and_wanted_again_is_not_there_by_the_first_answer() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.take_commands();
        channels.unsubscribe(ONE, b"a");
        assert_eq!(channels.take_commands(), [unlisten("a")]);
        assert_eq!(channels.subscribe(TWO, b"a"), ChannelStatus::NotYet);
        assert_eq!(channels.take_commands(), [listen("a")]);
        assert_eq!(channels.on_answer(false), AffectedClients::default());
        assert_eq!(channels.on_answer(false), AffectedClients::default());
        assert_eq!(channels.status_of(b"a"), ChannelStatus::NotYet);
        assert_eq!(channels.on_answer(false).woken, [TWO]);
        assert_eq!(channels.status_of(b"a"), ChannelStatus::Yes);
    }

    #[test]
    fn pitfall_07_who_changes_its_mind_in_time_is_not_heard_of() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.unsubscribe(ONE, b"a");
        assert_eq!(channels.take_commands(), []);
        channels.subscribe(ONE, b"a");
        channels.take_commands();
        channels.on_answer(false);
        channels.unsubscribe(ONE, b"a");
        assert_eq!(channels.subscribe(TWO, b"a"), ChannelStatus::Yes);
        assert_eq!(channels.take_commands(), []);
    }

    #[test]
    fn pitfall_07_a_lost_connection_is_a_gap_for_those_who_had_something_and_not_for_who_waits() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.take_commands();
        channels.on_answer(false);
        channels.subscribe(TWO, b"b");
        channels.take_commands();
        channels.unsubscribe(TWO, b"c");
        assert_eq!(channels.on_connection_lost(), [ONE].into());
        assert_eq!(channels.waiting_clients(), [ONE, TWO].into());
        assert_eq!(channels.take_commands(), [listen("a"), listen("b")]);
        assert_eq!(channels.on_connection_lost(), [].into(), "they have heard of it");
    }

    #[test]
    fn a_channel_that_the_server_refuses_is_never_there() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.take_commands();
        assert_eq!(channels.on_answer(true).woken, [ONE]);
        assert_eq!(channels.status_of(b"a"), ChannelStatus::Never);
        assert_eq!(channels.subscribe(TWO, b"a"), ChannelStatus::Never);
        channels.unsubscribe(ONE, b"a");
        assert_eq!(channels.take_commands(), []);
        assert_eq!(channels.subscribe(TWO, b"a"), ChannelStatus::NotYet);
    }

    #[test]
    fn a_fence_of_who_has_gone_is_nobodys() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.request_barrier(TWO);
        channels.take_commands();
        channels.request_barrier(TWO);
        channels.cancel_barriers(TWO);
        channels.take_commands();
        channels.request_barrier(TWO);
        channels.take_commands();
        let fenced: Vec<_> = (0..4).map(|_| channels.on_answer(false).fenced).collect();
        assert_eq!(fenced, [None, None, None, Some(TWO)]);
    }

    #[test]
    fn a_fence_is_passed_when_what_was_asked_before_it_is_answered() {
        let mut channels = PoolChannels::default();
        channels.subscribe(ONE, b"a");
        channels.request_barrier(TWO);
        assert_eq!(channels.take_commands(), [listen("a"), ListenerCommand::Nothing]);
        assert_eq!(channels.on_answer(false).fenced, None);
        assert_eq!(channels.on_answer(false).fenced, Some(TWO));
        assert!(!channels.awaits_answer());
    }

    #[test]
    fn a_client_shares_so_many_channels_and_no_more() {
        let mut channels = PoolChannels::default();
        for number in 0..MOST_OF_CLIENT {
            let name = number.to_string();
            assert_eq!(channels.subscribe(ONE, name.as_bytes()), ChannelStatus::NotYet);
        }
        assert_eq!(channels.subscribe(ONE, b"more"), ChannelStatus::Never);
        assert_eq!(channels.subscribe(TWO, b"more"), ChannelStatus::NotYet);
    }
}
