//! Passes one client's commands to the server, and adds the relay's own.
//!
//! A blocking pop would lose its element if the reply never came, or went to a machine that has just died.  So
//! `take.lua` takes its place, and BLMOVE from a list to itself does the waiting.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::time::Duration;

use flightmode_cgroups::is_tcp_worker;
use tokio::io::{AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::tcp::ReadHalf;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::commands::{Command, Pop, classify};
use crate::memory::{self, Step};
use crate::replies::{Expected, ExpectedReplies, TakeOutcome, UNKNOWN_COMMAND};
use crate::resp::{Messages, write_command};
use crate::watch::Watch;

const TAKE_SCRIPT: &[u8] = include_bytes!("take.lua");
/// If the replicas don't confirm by then, `Watch::wait_until_safe` decides.
const WAIT_MS: &[u8] = b"500";
/// The time that a worker has to record a task, before its copy is released.  A failure meanwhile repeats the task.
const RELEASE_AFTER: Duration = Duration::from_secs(2);
/// BLMOVE watches one list: the one that had the last element.  This often, the others get a look.
const POLL_OTHER_LISTS: Duration = Duration::from_millis(100);
/// This often, an idle worker looks for copies to put back.
const POLL_COPIES: Duration = Duration::from_secs(2);
/// A round can end at once, as when the script withholds the elements.
const SHORTEST_ROUND: Duration = Duration::from_millis(20);
const USUAL_BYTES: usize = 256 << 10;

const FULL: &str = "-OOM the cache is nearly full, and takes no new tasks. See: flightmode explain FM857\r\n";
const NEEDS_REPLIES: &str = "-ERR Flightmode's cache does not support CLIENT REPLY\r\n";

pub struct Requests<'a, Server> {
    client: ReadHalf<'a>,
    server: Server,
    expected: &'a ExpectedReplies,
    watch: &'a Watch,
    /// Looked up once, at the start: a deploy removes the cgroup of a worker that is still finishing its tasks.
    is_worker: bool,
    output: Vec<u8>,
    /// None if it is unknown.
    database: Option<u32>,
    /// In a transaction: whether it may add a task.
    transaction: Option<bool>,
    /// Whether a reply is held for a WAIT that has not been sent.
    needs_wait: bool,
    /// This connection's name in `take.lua`.
    name: String,
    release_at: Option<Instant>,
    last_list: Vec<u8>,
}

impl<'a, Server: AsyncWrite + Unpin> Requests<'a, Server> {
    pub fn new(client: ReadHalf<'a>, server: Server, expected: &'a ExpectedReplies, watch: &'a Watch) -> Self {
        let is_worker = is_tcp_worker(client.as_ref(), &watch.servers.settings.worker_cgroups);
        Self {
            client,
            server,
            expected,
            watch,
            is_worker,
            output: Vec::new(),
            database: Some(0),
            transaction: None,
            needs_wait: false,
            name: format!("{:x}", RandomState::new().hash_one(0)),
            release_at: None,
            last_list: Vec::new(),
        }
    }

    pub async fn pass_all(mut self) -> io::Result<()> {
        let mut messages = Messages::default();
        loop {
            while let Some(message) = messages.next_command()? {
                self.pass_command(message).await?;
            }
            let release_at = self.release_at.filter(|_| self.transaction.is_none());
            if release_at.is_some_and(|release_at| release_at <= Instant::now()) {
                self.release_copy();
                continue;
            }
            self.flush().await?;
            let read = messages.read_from(&mut self.client);
            let has_more = match release_at {
                Some(release_at) => timeout_at(release_at, read).await.unwrap_or(Ok(true)),
                None => read.await,
            };
            if !has_more? {
                return self.close().await;
            }
        }
    }

    async fn close(mut self) -> io::Result<()> {
        // A client that left without reading its last reply has reset the connection.
        if self.transaction.is_none() && self.client.as_ref().take_error()?.is_none() {
            self.release_copy();
            self.flush().await?;
        }
        self.server.shutdown().await
    }

    async fn pass_command(&mut self, message: &[u8]) -> io::Result<()> {
        let mut command = classify(message);
        match command {
            // There it counts or locks, as for `cache.incr`.
            Command::Script if self.is_at_cached_values() => command = Command::Plain,
            Command::Select(database) => self.database = database.filter(|_| self.transaction.is_none()),
            Command::Reset => self.database = Some(0),
            _ => {}
        }
        if !self.find_room(&command, message.len()).await? {
            self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Refusal(FULL));
            return Ok(());
        }
        match (command, self.transaction) {
            (Command::Nothing, _) => self.output.extend_from_slice(message),
            (Command::ClientReply, _) => self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Refusal(NEEDS_REPLIES)),
            (Command::Reset, _) | (Command::Subscription, None) => {
                self.finish_own_commands();
                self.transaction = None;
                self.output.extend_from_slice(message);
                self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Marker);
            }
            (Command::Exec, Some(true)) | (Command::Push | Command::Add | Command::Script, None) => {
                self.transaction = None;
                let must_wait = !self.watch.is_primary_alone();
                self.needs_wait |= must_wait;
                self.send(message, if must_wait { Expected::Hold } else { Expected::Pass });
            }
            (Command::Exec | Command::Discard, _) => {
                self.transaction = None;
                self.send(message, Expected::Pass);
            }
            (Command::Push | Command::Add | Command::Script, Some(_)) => {
                self.transaction = Some(true);
                self.send(message, Expected::Pass);
            }
            (Command::Multi, None) => {
                self.send_wait();
                self.transaction = Some(false);
                self.send(message, Expected::Pass);
            }
            (Command::Barrier | Command::Select(_), None) => {
                self.finish_own_commands();
                self.send(message, Expected::Pass);
            }
            (Command::BlockingPop(pop), None) => self.take_element(&pop).await?,
            // In a transaction, nothing blocks.
            (Command::Plain, None) | (_, Some(_)) => self.send(message, Expected::Pass),
        }
        Ok(())
    }

    fn is_at_cached_values(&self) -> bool {
        self.database.is_some() && self.database == self.watch.servers.settings.cache_database
    }

    fn send(&mut self, message: &[u8], expected: Expected) {
        self.watch.count_sent_bytes(message.len());
        self.output.extend_from_slice(message);
        self.expected.borrow_mut().push_back(expected);
    }

    fn send_own(&mut self, words: &[&[u8]], expected: Expected) {
        write_command(&mut self.output, words);
        self.expected.borrow_mut().push_back(expected);
    }

    /// One WAIT covers all commands that the client has sent together.
    fn send_wait(&mut self) {
        if std::mem::take(&mut self.needs_wait) {
            let replica_count = self.watch.servers.settings.count_replicas();
            self.send_own(
                &[b"WAIT", replica_count.to_string().as_bytes(), WAIT_MS],
                Expected::Confirmation(replica_count),
            );
        }
    }

    fn release_copy(&mut self) {
        if self.release_at.take().is_some() {
            let name = self.name.clone();
            self.send_own(&[b"EVAL", TAKE_SCRIPT, b"0", name.as_bytes()], Expected::Drop);
        }
    }

    /// After the client's next command, they would come too late, or reach another database.
    fn finish_own_commands(&mut self) {
        if self.transaction.is_none() {
            self.release_copy();
        }
        self.send_wait();
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.send_wait();
        self.server.write_all(&self.output).await?;
        self.output.clear();
        self.output.shrink_to(USUAL_BYTES);
        self.server.flush().await
    }

    async fn find_room(&mut self, command: &Command<'_>, size_bytes: usize) -> io::Result<bool> {
        let step = match command {
            Command::Push => Step::Push,
            Command::Add | Command::Script => Step::Add,
            _ => return Ok(true),
        };
        if memory::has_ample_room(self.watch, size_bytes) {
            return Ok(true);
        }
        self.flush().await?;
        Ok(memory::wait_for_room(self.watch, step, self.is_worker, size_bytes).await)
    }

    fn may_take(&self) -> bool {
        memory::may_take(self.watch, self.is_worker) && !self.watch.is_stopping.get()
    }

    async fn take_element(&mut self, pop: &Pop<'_>) -> io::Result<()> {
        self.send_wait();
        // The script's first call releases it.
        self.release_at = None;
        let deadline = pop.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut may_take = self.may_take();
        let mut next_round = None;
        loop {
            let outcome = self.send_take(pop, may_take, deadline);
            self.flush().await?;
            match self.wait_for_outcome(outcome).await? {
                TakeOutcome::Taken(list) => {
                    self.last_list = list;
                    self.watch.last_release.set(Instant::now() + RELEASE_AFTER);
                    self.release_at = Some(self.watch.last_release.get());
                    return Ok(());
                }
                TakeOutcome::Ended => return Ok(()),
                TakeOutcome::Empty => {}
            }
            if let Some(next_round) = next_round {
                sleep_until(next_round).await;
            }
            next_round = Some(Instant::now() + SHORTEST_ROUND);
            may_take = self.may_take();
            self.send_blocking_move(pop, deadline);
        }
    }

    fn send_take(&mut self, pop: &Pop, may_take: bool, deadline: Option<Instant>) -> oneshot::Receiver<TakeOutcome> {
        let lists = if may_take { &pop.lists[..] } else { &[] };
        let list_count = lists.len().to_string();
        let name = self.name.clone();
        let mut words = vec![&b"EVAL"[..], TAKE_SCRIPT, list_count.as_bytes()];
        words.extend(lists);
        words.extend([name.as_bytes(), pop.end]);
        words.extend(pop.destination.iter().flatten());
        let (sender, outcome) = oneshot::channel();
        self.send_own(&words, Expected::Take(deadline, sender));
        outcome
    }

    /// Has the server wait until a list has an element, and leave it where it is.
    fn send_blocking_move(&mut self, pop: &Pop, deadline: Option<Instant>) {
        let list = *pop
            .lists
            .iter()
            .find(|list| **list == self.last_list)
            .unwrap_or(&pop.lists[0]);
        let interval = if pop.lists.len() > 1 {
            POLL_OTHER_LISTS
        } else {
            POLL_COPIES
        };
        let left = deadline.map_or(interval, |deadline| deadline.saturating_duration_since(Instant::now()));
        // A timeout of 0 has no end.
        let timeout_s = format!("{:.3}", interval.min(left).as_secs_f64() + 0.002);
        let words = [b"BLMOVE", list, list, pop.end, pop.end, timeout_s.as_bytes()];
        self.send_own(&words, Expected::Drop);
    }

    async fn wait_for_outcome(&mut self, outcome: oneshot::Receiver<TakeOutcome>) -> io::Result<TakeOutcome> {
        let mut next_byte = [0];
        let outcome = tokio::select! {
            biased;
            Ok(0) | Err(_) = self.client.peek(&mut next_byte) => return Err(io::ErrorKind::UnexpectedEof.into()),
            outcome = outcome => outcome.map_err(io::Error::other)?,
        };
        // The client's next commands hide its end from `peek`.
        tokio::select! {
            biased;
            Ok(state) = self.client.ready(Interest::READABLE) => {
                if state.is_read_closed() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(outcome) }
            }
            () = std::future::ready(()) => Ok(outcome),
        }
    }
}
