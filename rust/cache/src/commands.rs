//! What a client's command means for the relay.  Source: Redis' command reference.

use std::time::Duration;

use crate::resp::{list_strings, parse_word};

#[derive(Debug, PartialEq)]
pub enum Command<'a> {
    /// An empty line, which the server doesn't answer.
    Nothing,
    /// It adds no task.  Every queue keeps its tasks in a list, a sorted set or a stream.  A task's other keys are
    /// written earlier, and replication keeps the order.
    Plain,
    /// It adds to a list.
    Push,
    /// It may add a task in another way.
    Add,
    Script,
    BlockingPop(Pop<'a>),
    Multi,
    Exec,
    Discard,
    Select(Option<u32>),
    /// It may block, or change the connection's account.  So the relay's pending commands must go before it.
    Barrier,
    /// It starts or ends a subscription, so the number of its replies is unknown.
    Subscription,
    Reset,
    /// It would switch off the replies.
    ClientReply,
}

#[derive(Debug, PartialEq)]
pub struct Pop<'a> {
    pub lists: Vec<&'a [u8]>,
    /// `LEFT` or `RIGHT`.
    pub end: &'a [u8],
    /// For a move: the destination list, and `LEFT` or `RIGHT`.
    pub destination: Option<[&'a [u8]; 2]>,
    /// None: wait for ever.
    pub timeout: Option<Duration>,
}

/// The sorted set in which Celery records the tasks that workers have taken.  Until that write is replicated, the copy
/// from `take.lua` protects the task, so the worker need not wait for the replicas.
const TAKEN_BY_CELERY: &[u8] = b"unacked_index";

pub fn classify(message: &[u8]) -> Command<'_> {
    if message.first() == Some(&b'*') {
        return classify_words(list_strings(message));
    }
    match classify_words(message.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())) {
        // An inline command may have quoted arguments, which this does not parse.
        Command::BlockingPop(_) => Command::Barrier,
        command => command,
    }
}

fn classify_words<'a>(mut words: impl Iterator<Item = &'a [u8]>) -> Command<'a> {
    let Some(name) = words.next() else {
        return Command::Nothing;
    };
    let mut buffer = [0; 16];
    let Some(capitals) = buffer.get_mut(..name.len()) else {
        return Command::Plain;
    };
    capitals.copy_from_slice(name);
    capitals.make_ascii_uppercase();
    match &*capitals {
        b"LPUSH" | b"RPUSH" | b"LPUSHX" | b"RPUSHX" | b"LINSERT" => Command::Push,
        b"ZADD" if words.next().is_some_and(|key| key.ends_with(TAKEN_BY_CELERY)) => Command::Plain,
        b"ZADD" | b"ZINCRBY" | b"XADD" => Command::Add,
        b"EVAL" | b"EVALSHA" | b"FCALL" => Command::Script,
        b"SELECT" => Command::Select(words.next().and_then(parse_word)),
        name @ (b"BLPOP" | b"BRPOP" | b"BLMOVE" | b"BRPOPLPUSH") => {
            // Wrong arguments go to the server, which answers with its usual error.
            parse_pop(name, &words.collect::<Vec<_>>()).map_or(Command::Barrier, Command::BlockingPop)
        }
        b"MULTI" => Command::Multi,
        b"EXEC" => Command::Exec,
        b"DISCARD" => Command::Discard,
        b"AUTH" | b"HELLO" | b"QUIT" | b"WAIT" | b"WAITAOF" | b"XREAD" | b"XREADGROUP" | b"BZPOPMIN" | b"BZPOPMAX"
        | b"BZMPOP" | b"BLMPOP" => Command::Barrier,
        b"SUBSCRIBE" | b"PSUBSCRIBE" | b"SSUBSCRIBE" | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"SUNSUBSCRIBE" => {
            Command::Subscription
        }
        b"RESET" => Command::Reset,
        b"CLIENT" if words.next().is_some_and(|word| word.eq_ignore_ascii_case(b"REPLY")) => Command::ClientReply,
        _ => Command::Plain,
    }
}

fn parse_pop<'a>(name: &[u8], arguments: &[&'a [u8]]) -> Option<Pop<'a>> {
    let (timeout, arguments) = arguments.split_last()?;
    let timeout = Duration::try_from_secs_f64(parse_word(timeout)?).ok()?;
    let parse_end = |word: &[u8]| {
        [&b"LEFT"[..], b"RIGHT"]
            .into_iter()
            .find(|end| end.eq_ignore_ascii_case(word))
    };
    let (lists, end, destination) = match (name, arguments) {
        (b"BLPOP", [_, ..]) => (arguments, &b"LEFT"[..], None),
        (b"BRPOP", [_, ..]) => (arguments, &b"RIGHT"[..], None),
        (b"BRPOPLPUSH", [_, list]) => (&arguments[..1], &b"RIGHT"[..], Some([*list, b"LEFT"])),
        (b"BLMOVE", [_, list, from, to]) => (&arguments[..1], parse_end(from)?, Some([*list, parse_end(to)?])),
        _ => return None,
    };
    Some(Pop {
        lists: lists.to_vec(),
        end,
        destination,
        timeout: (!timeout.is_zero()).then_some(timeout),
    })
}
