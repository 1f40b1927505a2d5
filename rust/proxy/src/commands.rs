//! Sends commands and questions to the shards.

use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::client_counts::ClientCounts;
use crate::config::TopologyUpdate;
use crate::library_health::SharedLibraryHealth;
use crate::pending_logins::PendingLogins;

/// A shard that does not answer in this time is considered stuck.
const ANSWER_WITHIN: Duration = Duration::from_millis(900);

/// A job that runs on a shard's thread, with the shard's state (`shard_state::ShardState`).
pub type ShardJob<H> = Box<dyn FnOnce(&Rc<H>) + Send>;

pub enum ShardMessage<H> {
    News(TopologyUpdate),
    Do(ShardJob<H>),
    Stop,
}

/// An operator's command. Without a database, it applies to all of them.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
pub enum AdminCommand {
    /// Grant no server until `Resume`. Running transactions may finish.
    Pause {
        #[serde(default)]
        database: Option<String>,
    },
    Resume {
        #[serde(default)]
        database: Option<String>,
    },
    /// Replace each server as soon as it is idle.
    Reconnect {
        #[serde(default)]
        database: Option<String>,
    },
    /// Refuse new clients, and disconnect each client between transactions. After `within_s`,
    /// disconnect the rest even inside a transaction.
    Drain { within_s: f64 },
    /// Disconnect one client at once. Its id is that of SHOW CLIENTS.
    KillClient { id: u64 },
    /// Close all clients and servers at once. New clients wait for `Resume`.
    Kill {
        #[serde(default)]
        database: Option<String>,
    },
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CommandOutcome {
    /// The numbers of clients and servers that it affected.
    pub clients: usize,
    pub servers: usize,
    /// The SQLSTATE and message, if the command was refused.
    pub wrong: Option<(&'static str, String)>,
}

impl CommandOutcome {
    pub fn from_error(sqlstate: &'static str, words: String) -> Self {
        Self {
            wrong: Some((sqlstate, words)),
            ..Self::default()
        }
    }

    pub fn sum(all: impl IntoIterator<Item = Self>) -> Self {
        all.into_iter().fold(Self::default(), |sum, one| Self {
            clients: sum.clients + one.clients,
            servers: sum.servers + one.servers,
            wrong: sum.wrong.or(one.wrong),
        })
    }
}

/// A handle to all shards of a proxy.
pub struct Shards<H> {
    inboxes: Arc<[mpsc::UnboundedSender<ShardMessage<H>>]>,
    /// The listening sockets, kept for a takeover. They are dropped when the proxy stops accepting
    /// clients.
    sockets: Arc<Mutex<Vec<OwnedFd>>>,
    pub census: Arc<ClientCounts>,
    pub pending_logins: Arc<PendingLogins>,
    pub library: Arc<SharedLibraryHealth>,
    /// The shard that owns this copy.
    number: usize,
}

// Written by hand, because a derived `Clone` would require `H: Clone`.
impl<H> Clone for Shards<H> {
    fn clone(&self) -> Self {
        Self {
            inboxes: Arc::clone(&self.inboxes),
            sockets: Arc::clone(&self.sockets),
            census: Arc::clone(&self.census),
            pending_logins: Arc::clone(&self.pending_logins),
            library: Arc::clone(&self.library),
            number: self.number,
        }
    }
}

impl<H: 'static> Shards<H> {
    pub fn new(inboxes: Vec<mpsc::UnboundedSender<ShardMessage<H>>>) -> Self {
        Self {
            inboxes: inboxes.into(),
            sockets: Arc::default(),
            census: Arc::default(),
            pending_logins: Arc::default(),
            library: Arc::default(),
            number: 0,
        }
    }

    /// A copy of the handle for the shard with this number.
    #[must_use]
    pub fn for_shard(&self, number: usize) -> Self {
        Self { number, ..self.clone() }
    }

    pub fn index(&self) -> usize {
        self.number
    }

    /// This shard's share of a limit for the whole proxy.
    pub fn share_of_limit(&self, total: usize) -> usize {
        total / self.count() + usize::from(self.number < total % self.count())
    }

    pub fn count(&self) -> usize {
        self.inboxes.len()
    }

    pub fn lock_sockets(&self) -> std::sync::MutexGuard<'_, Vec<OwnedFd>> {
        self.sockets.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn broadcast(&self, make: impl Fn() -> ShardMessage<H>) {
        for inbox in &*self.inboxes {
            // A shard that has ended needs no commands.
            let _ = inbox.send(make());
        }
    }

    pub fn run_on_each(&self, job: impl Fn(&Rc<H>) + Clone + Send + 'static) {
        self.broadcast(|| ShardMessage::Do(Box::new(job.clone())));
    }

    /// Runs the job on one shard. `number` is taken modulo the number of shards.
    pub fn run_on_one(&self, number: usize, job: impl FnOnce(&Rc<H>) + Send + 'static) {
        let inbox = &self.inboxes[number % self.count()];
        let _ = inbox.send(ShardMessage::Do(Box::new(job)));
    }

    /// Runs `question` on every shard, and collects the answers.
    pub async fn collect<T: Send + 'static>(&self, question: impl Fn(&Rc<H>) -> T + Clone + Send + 'static) -> Vec<T> {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        self.run_on_each(move |shard| {
            let _ = sender.send(question(shard));
        });
        let mut answers = Vec::new();
        while let Some(answer) = receiver.recv().await {
            answers.push(answer);
        }
        answers
    }

    /// Like `collect`, but blocks the thread, and leaves out shards that do not answer in time.
    pub fn collect_with_timeout<T: Send + 'static>(
        &self,
        question: impl Fn(&Rc<H>) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let receiver = self.send_query(question);
        let until = Instant::now() + ANSWER_WITHIN;
        let left = || until.saturating_duration_since(Instant::now());
        let mut answers = Vec::new();
        while let Ok(answer) = receiver.recv_timeout(left()) {
            answers.push(answer);
        }
        answers
    }

    /// Like `collect_with_timeout`, but waits for every shard that still runs. It is for decisions
    /// that a missing answer would make wrong.
    pub fn collect_blocking<T: Send + 'static>(
        &self,
        question: impl Fn(&Rc<H>) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        self.send_query(question).into_iter().collect()
    }

    fn send_query<T: Send + 'static>(
        &self,
        question: impl Fn(&Rc<H>) -> T + Clone + Send + 'static,
    ) -> std::sync::mpsc::Receiver<T> {
        let (sender, receiver) = std::sync::mpsc::channel();
        self.run_on_each(move |shard| {
            let _ = sender.send(question(shard));
        });
        receiver
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ask_all_waits_for_a_late_shard_but_not_for_an_ended_one() {
        let (late, mut inbox) = mpsc::unbounded_channel();
        let (ended, _) = mpsc::unbounded_channel();
        let shard = std::thread::spawn(move || {
            if let Some(ShardMessage::Do(job)) = inbox.blocking_recv() {
                std::thread::sleep(ANSWER_WITHIN + Duration::from_millis(200));
                job(&Rc::new(7));
            }
        });
        let shards: Shards<u8> = Shards::new(vec![late, ended]);
        assert_eq!(shards.collect_blocking(|shard| **shard), [7]);
        assert!(shard.join().is_ok());
    }
}
