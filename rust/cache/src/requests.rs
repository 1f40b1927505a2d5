//! Passes one client's commands to the server, and adds the relay's own.
//!
//! A blocking pop would lose its element if the reply never came, or went to a machine that has just died.  So
//! the relay calls `take.lua` instead, which keeps a copy.  A script can't block, so between its calls the relay waits
//! with a BLMOVE from the list to itself, which changes nothing.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::time::Duration;

use flightmode_cgroups::is_tcp_worker;
use tokio::io::{AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::tcp::ReadHalf;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::commands::{Command, Pop, classify};
use crate::memory::{self, Step};
use crate::replies::{Expected, ExpectedReplies, TakeOutcome, UNKNOWN_COMMAND};
use crate::resp::{Messages, write_command};
use crate::watch::Watch;

const TAKE_SCRIPT: &[u8] = include_bytes!("take.lua");
/// If the replicas don't confirm by then, `Watch::wait_until_safe` decides.
const WAIT_MS: &[u8] = b"500";
/// How long further commands are kept back for the answer to a WAIT.  It is late if the client does not read.
const WAIT_ANSWERED_WITHIN: Duration = Duration::from_secs(1);
/// The time that a worker has to record a task, before its copy is released.  A failure meanwhile repeats the task.
const RELEASE_AFTER: Duration = Duration::from_secs(2);
/// BLMOVE watches only one list, the one that had the last element.  The others are polled at this interval.
const POLL_OTHER_LISTS: Duration = Duration::from_millis(100);
/// A pop of one list still calls the script at this interval, to put back overdue copies.
const POLL_COPIES: Duration = Duration::from_secs(2);
/// Prevents a busy loop while a list has elements that the script does not hand out.
const SHORTEST_ROUND: Duration = Duration::from_millis(20);
/// The buffer shrinks to this after a large command.
const USUAL_BYTES: usize = 256 << 10;

const FULL: &str = "-OOM the cache is nearly full, and takes no new tasks. See: flightmode explain FM857\r\n";
const NEEDS_REPLIES: &str = "-ERR Flightmode's cache does not support CLIENT REPLY\r\n";

/// What the commands since MULTI may do.
#[derive(Clone, Copy)]
enum Transaction {
    AddsNoTask,
    MayAddTask,
}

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
    transaction: Option<Transaction>,
    /// Whether a reply is held for a WAIT that has not been sent.
    needs_wait: bool,
    /// This connection's name in `take.lua`.
    name: String,
    /// When to release the copy of the last task.  None: there is no copy.
    release_at: Option<Instant>,
    /// The list that had the last task.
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
        // A client that left without reading its last reply has reset the connection.  Then its copy must stay.
        if self.transaction.is_none() && self.client.as_ref().take_error()?.is_none() {
            self.release_copy();
            self.flush().await?;
        }
        self.server.shutdown().await
    }

    async fn pass_command(&mut self, message: &[u8]) -> io::Result<()> {
        let mut command = classify(message);
        match command {
            // Scripts in that database count or lock, as `cache.incr` does, and add no task.
            Command::Script if self.is_in_cache_database() => command = Command::Plain,
            Command::Select(database) => self.database = database.filter(|_| self.transaction.is_none()),
            Command::Reset => self.database = Some(0),
            _ => {}
        }
        if !self.wait_for_room(&command, message.len()).await? {
            self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Refusal(FULL));
            return Ok(());
        }
        match (command, self.transaction) {
            (Command::Nothing, _) => self.output.extend_from_slice(message),
            (Command::ClientReply, _) => self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Refusal(NEEDS_REPLIES)),
            (Command::Reset, _) | (Command::Subscription, None) => {
                self.send_pending_commands().await?;
                self.transaction = None;
                self.output.extend_from_slice(message);
                self.send_own(&[UNKNOWN_COMMAND.as_bytes()], Expected::Marker);
            }
            (Command::Exec, Some(Transaction::MayAddTask)) | (Command::Push | Command::Add | Command::Script, None) => {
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
                self.transaction = Some(Transaction::MayAddTask);
                self.send(message, Expected::Pass);
            }
            (Command::Multi, None) => {
                self.send_wait().await?;
                self.transaction = Some(Transaction::AddsNoTask);
                self.send(message, Expected::Pass);
            }
            (Command::Barrier | Command::Select(_), None) => {
                self.send_pending_commands().await?;
                self.send(message, Expected::Pass);
            }
            (Command::BlockingPop(pop), None) => self.take_element(&pop).await?,
            // In a transaction, nothing blocks.
            (Command::Plain, None) | (_, Some(_)) => self.send(message, Expected::Pass),
        }
        Ok(())
    }

    fn is_in_cache_database(&self) -> bool {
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

    /// Sends a WAIT if a reply is held for one.  One WAIT covers all commands that the client has sent together.
    ///
    /// Valkey 9.0 and 9.1 hang if they read a part of the next command with it, so that command awaits the answer.
    async fn send_wait(&mut self) -> io::Result<()> {
        if !std::mem::take(&mut self.needs_wait) {
            return Ok(());
        }
        let is_wait = |expected: &Expected| matches!(expected, Expected::Confirmation(..));
        let is_last_answer_late = self.expected.borrow().iter().any(is_wait);
        let replica_count = self.watch.servers.settings.count_replicas();
        let (sender, answered) = oneshot::channel();
        self.send_own(
            &[b"WAIT", replica_count.to_string().as_bytes(), WAIT_MS],
            Expected::Confirmation(replica_count, sender),
        );
        self.write_output().await?;
        if !is_last_answer_late {
            drop(timeout(WAIT_ANSWERED_WITHIN, answered).await);
        }
        Ok(())
    }

    fn release_copy(&mut self) {
        if self.release_at.take().is_some() {
            let name = self.name.clone();
            self.send_own(&[b"EVAL", TAKE_SCRIPT, b"0", name.as_bytes()], Expected::Drop);
        }
    }

    /// Sends the release and the WAIT now, before a command that may block them or change the database.
    async fn send_pending_commands(&mut self) -> io::Result<()> {
        if self.transaction.is_none() {
            self.release_copy();
        }
        self.send_wait().await
    }

    async fn flush(&mut self) -> io::Result<()> {
        self.send_wait().await?;
        self.write_output().await
    }

    async fn write_output(&mut self) -> io::Result<()> {
        self.server.write_all(&self.output).await?;
        self.output.clear();
        self.output.shrink_to(USUAL_BYTES);
        self.server.flush().await
    }

    async fn wait_for_room(&mut self, command: &Command<'_>, size_bytes: usize) -> io::Result<bool> {
        let step = match command {
            Command::Push => Step::Push,
            Command::Add | Command::Script => Step::Add,
            _ => return Ok(true),
        };
        if memory::has_ample_room(self.watch, size_bytes) {
            return Ok(true);
        }
        // The primary must have the earlier tasks when it reports its memory.  They can still share one WAIT.
        self.write_output().await?;
        Ok(memory::wait_for_room(self.watch, step, self.is_worker, size_bytes).await)
    }

    fn may_take(&self) -> bool {
        memory::may_take(self.watch, self.is_worker) && !self.watch.is_stopping.get()
    }

    async fn take_element(&mut self, pop: &Pop<'_>) -> io::Result<()> {
        self.send_wait().await?;
        // The script releases the previous copy before it takes a task.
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
                    self.watch.last_release_at.set(Instant::now() + RELEASE_AFTER);
                    self.release_at = Some(self.watch.last_release_at.get());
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
        // The 2 ms keep the timeout above 0, which would mean for ever.
        let timeout_s = format!("{:.3}", interval.min(left).as_secs_f64() + 0.002);
        let words = [b"BLMOVE", list, list, pop.end, pop.end, timeout_s.as_bytes()];
        self.send_own(&words, Expected::Drop);
    }

    /// Fails if the client has left, so that the copy of a task that it never got is not released.
    async fn wait_for_outcome(&mut self, outcome: oneshot::Receiver<TakeOutcome>) -> io::Result<TakeOutcome> {
        let mut next_byte = [0];
        let outcome = tokio::select! {
            biased;
            Ok(0) | Err(_) = self.client.peek(&mut next_byte) => return Err(io::ErrorKind::UnexpectedEof.into()),
            outcome = outcome => outcome.map_err(io::Error::other)?,
        };
        // `peek` misses the end of the stream if the client has sent further commands before it.
        tokio::select! {
            biased;
            Ok(state) = self.client.ready(Interest::READABLE) => {
                if state.is_read_closed() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(outcome) }
            }
            () = std::future::ready(()) => Ok(outcome),
        }
    }
}
