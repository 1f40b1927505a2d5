//! Asks each Sentinel and the primary four times a second, and gives their answers to the rules.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::time::Duration;

use flightmode_cache_relay::rules::{CacheState, ReplicationReport, SentinelReport};
use tokio::io::AsyncWriteExt;
use tokio::sync::{Notify, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, timeout};

use crate::resp::{Messages, invalid_data, is_error, list_strings, parse_word, write_command};
use crate::settings::{ServerStream, Servers};

const ASK_EVERY: Duration = Duration::from_millis(250);
/// Shorter than the Sentinels' 5 s, so that a relay that is cut off with the primary drops it before a failover.
const ANSWER_WITHIN: Duration = Duration::from_millis(2500);

/// The primary's memory at its last answer, in bytes.
#[derive(Clone, Copy, Default)]
pub struct Memory {
    pub used: u64,
    pub limit: u64,
    /// What this machine's clients have sent since the primary was asked.
    pub sent_since: u64,
    /// Since when it has been too full for new tasks.
    pub full_since: Option<Instant>,
}

/// What all connections share.
pub struct Watch {
    pub servers: Servers,
    pub memory: Cell<Memory>,
    /// When this relay will have released all its copies of tasks.
    pub last_release_at: Cell<Instant>,
    pub is_stopping: Cell<bool>,
    started: Instant,
    state: RefCell<CacheState>,
    primary: watch::Sender<Option<String>>,
    ask_primary_now: Notify,
    /// Signals the end of each attempt to ask the primary.
    primary_asked: Notify,
}

impl Watch {
    pub fn start(servers: Servers) -> Rc<Self> {
        let sentinel_count = servers.settings.sentinels.len();
        let watch = Rc::new(Self {
            servers,
            memory: Cell::default(),
            last_release_at: Cell::new(Instant::now()),
            is_stopping: Cell::new(false),
            started: Instant::now(),
            state: RefCell::new(CacheState::new(sentinel_count)),
            primary: watch::Sender::new(None),
            ask_primary_now: Notify::new(),
            primary_asked: Notify::new(),
        });
        for index in 0..sentinel_count {
            spawn_local(Rc::clone(&watch).keep_asking_sentinel(index));
        }
        spawn_local(Rc::clone(&watch).follow_each_primary());
        watch
    }

    pub fn follow_primary(&self) -> watch::Receiver<Option<String>> {
        self.primary.subscribe()
    }

    pub fn is_primary_alone(&self) -> bool {
        self.state.borrow().is_alone() || self.servers.settings.count_replicas() == 0
    }

    /// Waits until every write that the primary has answered so far may be acknowledged.
    pub async fn wait_until_safe(&self) {
        let written_s = self.now_s();
        while !self.state.borrow().may_acknowledge(written_s) {
            self.primary_asked.notified().await;
        }
    }

    pub async fn refresh_memory(&self) {
        self.ask_primary_now.notify_one();
        self.primary_asked.notified().await;
    }

    pub fn count_sent_bytes(&self, count: usize) {
        self.memory.update(|memory| Memory {
            sent_since: memory.sent_since + count as u64,
            ..memory
        });
    }

    fn now_s(&self) -> f64 {
        self.started.elapsed().as_secs_f64()
    }

    async fn keep_asking_sentinel(self: Rc<Self>, index: usize) {
        let settings = &self.servers.settings;
        let group = settings.group.as_bytes();
        let mut link = Link::new(&self.servers, &settings.sentinels[index], settings.sentinel_port);
        // During a failover, only the second command names the new primary.
        let commands: [&[&[u8]]; 2] = [
            &[b"SENTINEL", b"MASTER", group],
            &[b"SENTINEL", b"GET-MASTER-ADDR-BY-NAME", group],
        ];
        loop {
            let asked_s = self.now_s();
            let replies = link.ask(&commands).await;
            let report = replies.and_then(|replies| parse_sentinel(&replies[0], &replies[1], asked_s));
            let report = report.filter(|report| settings.servers.contains(&report.primary));
            self.change_state(|state| state.record_sentinel(index, asked_s, report, self.now_s()));
            sleep(ASK_EVERY).await;
        }
    }

    async fn follow_each_primary(self: Rc<Self>) {
        let mut primary = self.follow_primary();
        loop {
            let host = primary.borrow_and_update().clone();
            self.memory.take();
            tokio::select! {
                biased;
                _ = primary.changed() => {}
                () = self.keep_asking_primary(host.as_deref().unwrap_or_default()), if host.is_some() => {}
            }
        }
    }

    async fn keep_asking_primary(&self, host: &str) {
        let mut link = Link::new(&self.servers, host, self.servers.settings.server_port);
        loop {
            let asked_s = self.now_s();
            let sent_before = self.memory.get().sent_since;
            let replies = link.ask(&[&[b"INFO", b"replication", b"memory"]]).await;
            let info = replies.as_ref().and_then(|replies| list_strings(&replies[0]).next());
            let info = String::from_utf8_lossy(info.unwrap_or_default());
            let report = parse_replication(&info, self.servers.settings.count_replicas());
            self.change_state(|state| state.record_replication(asked_s, report, self.now_s()));
            let read = |name| {
                find_field(&info, name)
                    .and_then(|value| value.parse().ok())
                    .unwrap_or(0_u64)
            };
            let used = read("used_memory").saturating_sub(read("mem_not_counted_for_evict"));
            let limit = read("maxmemory");
            let is_full = used as f64 > self.servers.settings.refuses_above * limit as f64;
            self.memory.update(|memory| Memory {
                used,
                limit,
                sent_since: memory.sent_since - sent_before,
                full_since: is_full.then(|| memory.full_since.unwrap_or_else(Instant::now)),
            });
            self.primary_asked.notify_waiters();
            tokio::select! {
                () = sleep(ASK_EVERY) => {}
                () = self.ask_primary_now.notified(), if replies.is_some() => {}
            }
        }
    }

    fn change_state(&self, change: impl FnOnce(&mut CacheState)) {
        let mut state = self.state.borrow_mut();
        let was_alone = state.is_alone();
        change(&mut state);
        if self.primary.borrow().as_deref() != state.primary() {
            match state.primary() {
                Some(host) => eprintln!("the primary is {host}"),
                None => eprintln!("no majority of the Sentinels names a primary: closing all connections"),
            }
            self.primary.send_replace(state.primary().map(str::to_owned));
        } else if state.is_alone() && !was_alone {
            eprintln!("a replica is missing or behind: new tasks don't wait for replicas");
        } else if was_alone && !state.is_alone() {
            eprintln!("new tasks wait for the replicas again");
        }
    }
}

/// The relay's own connection to a server or a Sentinel.
struct Link<'a> {
    servers: &'a Servers,
    host: &'a str,
    port: u16,
    stream: Option<ServerStream>,
    last_error: String,
}

impl<'a> Link<'a> {
    fn new(servers: &'a Servers, host: &'a str, port: u16) -> Self {
        Self {
            servers,
            host,
            port,
            stream: None,
            last_error: String::new(),
        }
    }

    /// Returns a reply for each command, or logs why it can't.
    async fn ask(&mut self, commands: &[&[&[u8]]]) -> Option<Vec<Vec<u8>>> {
        let replies = timeout(ANSWER_WITHIN, self.log_in_and_ask(commands)).await;
        let replies = replies.map_err(io::Error::from).flatten();
        let error = replies.as_ref().err().map_or_else(String::new, io::Error::to_string);
        if !error.is_empty() && error != self.last_error {
            eprintln!("port {} of {} does not answer: {error}", self.port, self.host);
        }
        self.last_error = error;
        replies.ok()
    }

    async fn log_in_and_ask(&mut self, commands: &[&[&[u8]]]) -> io::Result<Vec<Vec<u8>>> {
        // The connection is kept only after a complete exchange.
        let mut stream = match self.stream.take() {
            Some(stream) => stream,
            None => self.log_in().await?,
        };
        let replies = exchange(&mut stream, commands).await?;
        self.stream = Some(stream);
        Ok(replies)
    }

    async fn log_in(&self) -> io::Result<ServerStream> {
        let mut stream = self.servers.connect(self.host, self.port).await?;
        let account = self.servers.settings.account.as_bytes();
        exchange(&mut stream, &[&[b"AUTH", account, &self.servers.read_password()?]]).await?;
        Ok(stream)
    }
}

async fn exchange(stream: &mut ServerStream, commands: &[&[&[u8]]]) -> io::Result<Vec<Vec<u8>>> {
    let mut output = Vec::new();
    for words in commands {
        write_command(&mut output, words);
    }
    stream.write_all(&output).await?;
    stream.flush().await?;
    let mut messages = Messages::default();
    let mut replies = Vec::new();
    while replies.len() < commands.len() {
        if let Some(reply) = messages.next_reply()? {
            if is_error(reply) {
                return Err(invalid_data(String::from_utf8_lossy(&reply[1..]).trim()));
            }
            replies.push(reply.to_vec());
        } else if !messages.read_from(stream).await? {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(replies)
}

fn parse_sentinel(group: &[u8], address: &[u8], asked_s: f64) -> Option<SentinelReport> {
    let fields: Vec<_> = list_strings(group).collect();
    let find = |name: &[u8]| Some(fields.as_chunks().0.iter().find(|[key, _]| *key == name)?[1]);
    Some(SentinelReport {
        primary: parse_word(list_strings(address).next()?)?,
        epoch: parse_word(find(b"config-epoch")?)?,
        is_failing_over: parse_word::<String>(find(b"flags")?)?.contains("failover_in_progress"),
        heard_s: asked_s - parse_word::<f64>(find(b"last-ok-ping-reply")?)? / 1000.0,
    })
}

fn find_field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}

fn parse_replication(info: &str, replica_count: usize) -> Option<ReplicationReport> {
    let replicas = info.lines().filter_map(|line| line.split_once(",state=online,offset="));
    let offsets: Vec<u64> = replicas
        .filter_map(|(_, rest)| rest.split(',').next()?.parse().ok())
        .collect();
    (find_field(info, "role")? == "master").then_some(ReplicationReport {
        offset: find_field(info, "master_repl_offset")?.parse().ok()?,
        replica_offset: offsets.iter().copied().min().filter(|_| offsets.len() >= replica_count),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_replica_counts_and_a_missing_one_confirms_nothing() {
        let info = "role:master\r\nslave0:ip=a,port=1,state=online,offset=90,lag=0\r\n\
            slave1:ip=b,port=1,state=online,offset=70,lag=0\r\n\
            slave2:ip=c,port=1,state=wait_bgsave,offset=0,lag=0\r\nmaster_repl_offset:99\r\n";
        let report = parse_replication(info, 2).unwrap();
        assert_eq!((report.offset, report.replica_offset), (99, Some(70)));
        assert_eq!(parse_replication(info, 3).unwrap().replica_offset, None);
        assert!(parse_replication(&info.replace("role:master", "role:slave"), 2).is_none());
    }
}
