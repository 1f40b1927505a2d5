//! Passes one client's commands to the server, and adds the relay's own.
//!
//! A blocking pop would lose its element if the reply never came, or went to a machine that has just died.  So
//! `take.lua` takes its place, and BLMOVE from a list to itself does the waiting.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::time::Duration;

use flightmode_cgroups::is_tcp_worker;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::tcp::ReadHalf;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::commands::{Command, Pop, classify};
use crate::memory;
use crate::replies::{Expected, ExpectedReplies, TakeOutcome, UNKNOWN_COMMAND};
use crate::resp::{Messages, write_command};
use crate::watch::Watch;

const TAKE_SCRIPT: &[u8] = include_bytes!("take.lua");
/// If no replica confirms by then, `Watch::wait_until_safe` decides.
const WAIT_MS: &[u8] = b"500";
/// The time that a worker has to record a task, before its copy is released.  A failure meanwhile repeats the task.
const RELEASE_AFTER: Duration = Duration::from_secs(2);
/// BLMOVE watches one list: the one that had the last element.  This often, the others get a look.
const POLL_OTHER_LISTS: Duration = Duration::from_millis(100);
/// This often, an idle worker looks for copies to put back.
const POLL_COPIES: Duration = Duration::from_secs(2);
const USUAL_BYTES: usize = 256 << 10;

const FULL: &str = "-OOM the cache is nearly full, and takes no new tasks. See: flightmode explain FM857\r\n";
const NEEDS_REPLIES: &str = "-ERR Flightmode's cache does not support CLIENT REPLY\r\n";

pub struct Requests<'a, Server> {
    client: ReadHalf<'a>,
    server: Server,
    expected: &'a ExpectedReplies,
    watch: &'a Watch,
    output: Vec<u8>,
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
        Self {
            client,
            server,
            expected,
            watch,
            output: Vec::new(),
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
        let command = classify(message);
        if command == Command::Push && !self.find_room(message.len()).await? {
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
            (Command::Exec, Some(true)) | (Command::Push | Command::Add, None) => {
                self.transaction = None;
                let must_wait = !self.watch.is_primary_alone();
                self.needs_wait |= must_wait;
                self.send(message, if must_wait { Expected::Hold } else { Expected::Pass });
            }
            (Command::Exec | Command::Discard, _) => {
                self.transaction = None;
                self.send(message, Expected::Pass);
            }
            (Command::Push | Command::Add, Some(_)) => {
                self.transaction = Some(true);
                self.send(message, Expected::Pass);
            }
            (Command::Multi, None) => {
                self.send_wait();
                self.transaction = Some(false);
                self.send(message, Expected::Pass);
            }
            (Command::Barrier, None) => {
                self.finish_own_commands();
                self.send(message, Expected::Pass);
            }
            (Command::BlockingPop(pop), None) => self.take_element(&pop).await?,
            // In a transaction, nothing blocks.
            (Command::Plain, None) | (_, Some(_)) => self.send(message, Expected::Pass),
        }
        Ok(())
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
            self.send_own(&[b"WAIT", b"1", WAIT_MS], Expected::Confirmation);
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

    async fn find_room(&mut self, size_bytes: usize) -> io::Result<bool> {
        if memory::has_ample_room(self.watch, size_bytes) {
            return Ok(true);
        }
        self.flush().await?;
        let is_worker = is_tcp_worker(self.client.as_ref(), &self.watch.servers.settings.worker_cgroups);
        Ok(memory::wait_for_room(self.watch, size_bytes, is_worker).await)
    }

    async fn take_element(&mut self, pop: &Pop<'_>) -> io::Result<()> {
        self.send_wait();
        // The script's first call releases it.
        self.release_at = None;
        let deadline = pop.timeout.and_then(|timeout| Instant::now().checked_add(timeout));
        let mut has_room = memory::has_room_for_work(self.watch);
        loop {
            let outcome = self.send_take(pop, has_room, deadline);
            self.flush().await?;
            match self.wait_for_outcome(outcome).await? {
                TakeOutcome::Taken(list) => {
                    self.last_list = list;
                    self.release_at = Some(Instant::now() + RELEASE_AFTER);
                    return Ok(());
                }
                TakeOutcome::Ended => return Ok(()),
                TakeOutcome::Empty => has_room = memory::has_room_for_work(self.watch),
            }
            if has_room {
                self.send_blocking_move(pop, deadline);
            } else {
                sleep(POLL_OTHER_LISTS).await;
            }
        }
    }

    fn send_take(&mut self, pop: &Pop, has_room: bool, deadline: Option<Instant>) -> oneshot::Receiver<TakeOutcome> {
        let lists = if has_room { &pop.lists[..] } else { &[] };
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
        tokio::select! {
            biased;
            Ok(0) | Err(_) = self.client.peek(&mut next_byte) => Err(io::ErrorKind::UnexpectedEof.into()),
            outcome = outcome => outcome.map_err(io::Error::other),
        }
    }
}
