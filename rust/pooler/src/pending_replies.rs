//! Tracks the outstanding replies of a session, and who gets each.
//!
//! Clients pipeline their messages, so only its position tells which message a reply belongs to.
//! The queue has one entry for each message that will be answered, in the order of sending.
//!
//! Rules
//! - Only `ReadyForQuery` ends a simple query.
//! - An error in a group skips the messages after it, up to the group's Sync.
//! - A message that the proxy answers itself keeps its place in the order.
//! - Replies to the proxy's own messages are not forwarded.
//! - A server is free only when no reply is outstanding, no COPY runs and no transaction is open.
//! - An unexpected reply closes the server's connection, not the client's.
//!
//! Source: Postgres manual, "Message Flow: Extended Query, Pipelining, COPY Operations".

use std::collections::VecDeque;

use flightmode_wire::server::TxStatus;

/// A message that will be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Parse,
    Bind,
    DescribeStatement,
    DescribePortal,
    Execute,
    Close,
    Sync,
    Query,
    FunctionCall,
    /// A `CopyDone` or `CopyFail` that was sent before `CopyInResponse` came. It gets no reply.
    CopyEnd,
}

impl Step {
    fn ends_with_ready(self) -> bool {
        matches!(self, Self::Sync | Self::Query | Self::FunctionCall)
    }
}

/// The sender of a message, and the side that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Whose {
    /// The client sent it, and the server answers.
    Clients,
    /// The proxy sent it, and the server answers. The client sees nothing of it.
    Ours,
    /// The client sent it, and the proxy answers. The server sees nothing of it.
    Local,
}

/// What to do with a client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    /// Forward it to the server.
    Forward,
    /// Answer it in the proxy, now.
    Answer,
    /// Answer it in the proxy, after the replies before it.
    Later,
    /// Drop it: an error skips the rest of its group, or COPY ignores it.
    Drop,
}

/// What to do with a server's message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reply {
    /// Whether the client gets it.
    pub forward: bool,
    /// The step that this message completes.
    pub done: Option<Step>,
    /// The steps that the proxy must answer itself, right after this message.
    pub then: Vec<Step>,
    /// Set for an error in a group. Boxed, because errors are rare.
    pub failed: Option<Box<Failed>>,
}

/// The steps that an error in a group skips.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failed {
    /// These steps of the client will never be answered.
    pub dropped: Vec<Step>,
    /// The proxy's own steps that will never be answered.
    pub dropped_ours: Vec<Step>,
    /// A COPY has failed after a Sync was sent. The server either ignored that Sync among the rows,
    /// or will answer it. The proxy can't tell which, so the server MUST NOT serve another client.
    pub in_doubt: bool,
}

/// What a client gets instead of the replies of a lost server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instead {
    /// The error of the table in `hold`.
    Error,
    /// `ReadyForQuery`.
    Ready,
}

/// An unexpected reply. The server can't be used any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unasked {
    pub tag: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Copy {
    None,
    /// The client sends rows. `synced`: it has sent a Sync among them.
    In {
        synced: bool,
    },
    Out,
    /// Replication: both sides send, until the connection ends.
    Both,
}

/// The queue of outstanding replies, with the protocol's state.
#[derive(Clone, Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a fact of its own about the wire"
)]
pub struct Flow {
    owed: VecDeque<(Step, Whose)>,
    status: TxStatus,
    copy: Copy,
    /// An error skips the rest of a group whose Sync has not been sent yet.
    skipping: bool,
    /// The client has begun a group, and has not sent its Sync.
    open_group: bool,
    /// The client has received an error since its last `ReadyForQuery`.
    failed: bool,
    /// If the COPY fails, the server may answer a Sync that was sent during it.
    may_be_ready: bool,
}

impl Flow {
    pub fn new() -> Self {
        Self {
            owed: VecDeque::new(),
            status: TxStatus::Idle,
            copy: Copy::None,
            skipping: false,
            open_group: false,
            failed: false,
            may_be_ready: false,
        }
    }

    /// The transaction status of the last `ReadyForQuery`.
    pub fn status(&self) -> TxStatus {
        self.status
    }

    /// The number of unanswered messages, including the proxy's own.
    pub fn owed(&self) -> usize {
        self.owed.len()
    }

    /// How many `ReadyForQuery` the server owes.
    pub fn ready_owed(&self) -> usize {
        let is_ready =
            |(step, whose): &&(Step, Whose)| step.ends_with_ready() && *whose != Whose::Local;
        self.owed.iter().filter(is_ready).count()
    }

    /// Whether the server may serve another client.
    pub fn is_free(&self) -> bool {
        self.status == TxStatus::Idle && self.is_at_rest()
    }

    /// Whether nothing is in flight. A transaction may be open.
    pub fn is_at_rest(&self) -> bool {
        self.owed.is_empty() && self.copy == Copy::None && !self.skipping && !self.open_group
    }

    /// Whether the rest of a group is dropped until its Sync.
    pub fn is_skipping(&self) -> bool {
        self.skipping
    }

    /// Whether the client is in a group, and all its messages so far were answered without an
    /// error.
    pub fn is_quiet_in_group(&self) -> bool {
        self.open_group && !self.is_running() && !self.skipping
    }

    /// Whether the client has begun a group, and has not sent its Sync.
    pub fn is_in_group(&self) -> bool {
        self.open_group
    }

    /// Whether the server is running a simple query.
    pub fn is_in_query(&self) -> bool {
        matches!(self.owed.front(), Some((Step::Query, _)))
    }

    /// Whether the server is answering the proxy's own Describe of a statement.
    pub fn is_describing(&self) -> bool {
        self.owed.front() == Some(&(Step::DescribeStatement, Whose::Ours))
    }

    /// Whether a reply is outstanding or a COPY runs. Query timeouts count only then.
    pub fn is_running(&self) -> bool {
        !self.owed.is_empty() || self.copy != Copy::None
    }

    /// Whether the server takes the rows of a COPY from the client.
    pub fn takes_rows(&self) -> bool {
        matches!(self.copy, Copy::In { .. } | Copy::Both)
    }

    /// Queues a message that will be answered, and says what to do with it.
    pub fn on_sent(&mut self, step: Step, whose: Whose) -> Sent {
        if let (Copy::In { synced }, Step::Sync, Whose::Clients) = (&mut self.copy, step, whose) {
            if self.owed.front() == Some(&(Step::Query, whose)) {
                return Sent::Drop;
            }
            *synced = true;
            return Sent::Forward;
        }
        if self.skipping && whose != Whose::Ours {
            if step != Step::Sync {
                return Sent::Drop;
            }
            self.skipping = false;
        }
        if whose != Whose::Ours {
            self.open_group = !step.ends_with_ready();
        }
        if whose != Whose::Local {
            self.owed.push_back((step, whose));
            return Sent::Forward;
        }
        if self.owed.is_empty() {
            return Sent::Answer;
        }
        self.owed.push_back((step, whose));
        Sent::Later
    }

    /// Handles `CopyDone` or `CopyFail`. `CopyData` needs no call.
    pub fn on_copy_end_sent(&mut self) -> Sent {
        if let Copy::In { .. } = self.copy {
            self.copy = Copy::None;
        } else if self.skipping || self.owed.is_empty() {
            return Sent::Drop;
        } else {
            self.owed.push_back((Step::CopyEnd, Whose::Clients));
        }
        Sent::Forward
    }

    /// Handles the common server messages, which complete no step other than a Bind or Describe.
    /// Returns whether to forward the message. `None`: nothing has changed, call `on_reply`.
    pub fn on_passing(&mut self, tag: u8) -> Option<bool> {
        let &(step, whose) = self.owed.front()?;
        match (tag, step) {
            (b'T' | b'D', Step::Query)
            | (b'D', Step::Execute)
            | (b't', Step::DescribeStatement) => {}
            (b'2', Step::Bind) | (b'T' | b'n', Step::DescribePortal | Step::DescribeStatement)
                if self.is_next_of_server() =>
            {
                self.owed.pop_front();
            }
            _ => return None,
        }
        Some(whose == Whose::Clients)
    }

    /// Whether the server answers the second step of the queue, so that no local answer becomes
    /// due.
    fn is_next_of_server(&self) -> bool {
        let next = self.owed.get(1);
        next.is_some_and(|(step, whose)| *whose != Whose::Local && *step != Step::CopyEnd)
    }

    /// Handles a server's message. `status` is set for a `ReadyForQuery`.
    ///
    /// A FATAL error MUST NOT be passed here: it means that the server is lost.
    pub fn on_reply(&mut self, tag: u8, status: Option<TxStatus>) -> Result<Reply, Unasked> {
        let unasked = Unasked { tag };
        // Notices, parameters and notifications can come at any time, and answer nothing.
        if matches!(tag, b'N' | b'S' | b'A') {
            return Ok(reply(Whose::Clients, None));
        }
        if self.is_late_ready(tag) {
            // The COPY failed before it read any rows, so the server did handle the Sync after it.
            if self.owed.is_empty() {
                self.skipping = false;
                self.open_group = false;
            }
            self.owed.push_front((Step::Sync, Whose::Clients));
        }
        let &(step, whose) = self.owed.front().ok_or(unasked)?;
        match tag {
            b'Z' => {
                if !step.ends_with_ready() {
                    return Err(unasked);
                }
                self.status = status.ok_or(unasked)?;
                self.copy = Copy::None;
                self.failed = false;
                Ok(self.finish(step, whose))
            }
            b'E' => Ok(self.on_error(step, whose)),
            _ if ends(step, tag) => Ok(self.finish(step, whose)),
            _ if belongs(step, tag) => {
                self.on_copy_reply(step, tag);
                Ok(reply(whose, None))
            }
            _ => Err(unasked),
        }
    }

    /// Whether this answers a Sync that the proxy expected the COPY to ignore.
    fn is_late_ready(&mut self, tag: u8) -> bool {
        // The failed COPY's own `ReadyForQuery` comes first.
        let is_end_of_query = self.failed && self.is_in_query();
        if !matches!(tag, b'C' | b'Z') || is_end_of_query {
            return false;
        }
        let may_be_ready = std::mem::take(&mut self.may_be_ready);
        // Any step other than a Sync sends another reply before its `ReadyForQuery`.
        let next = self.owed.front();
        may_be_ready && tag == b'Z' && next.is_none_or(|(step, _)| *step != Step::Sync)
    }

    /// Gives up all outstanding replies, because the server is lost. Each waiting group gets one
    /// error and its `ReadyForQuery`. If a group has no Sync yet, its remaining messages are
    /// dropped.
    pub fn abandon(&mut self) -> Vec<Instead> {
        let mut instead = Vec::new();
        // Even a lone Sync gets an error: it would have committed the statements before it.
        let mut told = self.failed;
        for (step, whose) in self.owed.drain(..) {
            if whose == Whose::Ours || step == Step::CopyEnd {
                continue;
            }
            if !told {
                instead.push(Instead::Error);
            }
            told = !step.ends_with_ready();
            if !told {
                instead.push(Instead::Ready);
            }
        }
        // If nothing is outstanding in the open group, a driver would not expect an error now. The
        // group's next message gets it.
        self.skipping |= self.open_group && told;
        self.failed = false;
        self.may_be_ready = false;
        self.copy = Copy::None;
        instead
    }

    /// Sets the client's transaction status, after a reply that did not pass through this queue.
    pub fn set_status(&mut self, status: TxStatus) {
        self.status = status;
    }

    fn finish(&mut self, step: Step, whose: Whose) -> Reply {
        self.owed.pop_front();
        let mut reply = reply(whose, Some(step));
        reply.then = self.local_turn();
        reply
    }

    /// Removes and returns the local steps at the front of the queue.
    fn local_turn(&mut self) -> Vec<Step> {
        let mut turn = Vec::new();
        while let Some((step, whose)) = self.owed.front().copied() {
            match (step, whose) {
                // There was no COPY; the server ignores it too.
                (Step::CopyEnd, _) => (),
                (_, Whose::Local) => turn.push(step),
                _ => break,
            }
            self.owed.pop_front();
        }
        turn
    }

    fn on_error(&mut self, step: Step, whose: Whose) -> Reply {
        let mut reply = reply(whose, None);
        // If the proxy's own message fails inside a client's group, that group fails.
        reply.forward = whose != Whose::Ours || !step.ends_with_ready();
        self.failed = reply.forward;
        let copy = std::mem::replace(&mut self.copy, Copy::None);
        if step.ends_with_ready() {
            reply.failed = self.may_be_ready.then(|| {
                Box::new(Failed {
                    in_doubt: true,
                    ..Failed::default()
                })
            });
            return reply;
        }
        let mut failed = Failed::default();
        loop {
            match self.owed.front().copied() {
                Some((Step::Sync, _)) => break,
                Some((Step::CopyEnd, _)) => (),
                Some((next, Whose::Ours)) => failed.dropped_ours.push(next),
                Some((next, _)) => failed.dropped.push(next),
                None => {
                    // A Sync among the rows of a COPY does not end the group. The next Sync does.
                    self.skipping = true;
                    self.may_be_ready = copy == (Copy::In { synced: true });
                    failed.in_doubt = self.may_be_ready;
                    break;
                }
            }
            self.owed.pop_front();
        }
        reply.failed = Some(Box::new(failed));
        reply
    }

    /// Handles `CopyInResponse`. The server reads the messages after the statement as part of the
    /// COPY.
    fn on_copy_in(&mut self, step: Step) {
        while let Some((next, Whose::Clients)) = self.owed.get(1).copied() {
            match next {
                Step::CopyEnd => self.copy = Copy::None,
                // Ignored among the rows of a COPY (`copyfromparse.c`).
                Step::Sync if step == Step::Execute => {
                    self.copy = Copy::In { synced: true };
                    // The group stays open, unless later messages have already decided that.
                    let mut behind = self.owed.iter().skip(2);
                    self.open_group |= behind.all(|(step, _)| *step == Step::CopyEnd);
                }
                // The server ignores it here too, and the simple query has its own `ReadyForQuery`.
                Step::Sync => self.may_be_ready = true,
                _ => return,
            }
            self.owed.remove(1);
            if next == Step::CopyEnd {
                return;
            }
        }
    }

    fn on_copy_reply(&mut self, step: Step, tag: u8) {
        match tag {
            b'G' => {
                self.copy = Copy::In { synced: false };
                self.on_copy_in(step);
            }
            b'H' => self.copy = Copy::Out,
            b'W' => self.copy = Copy::Both,
            b'c' if self.copy == Copy::Out => self.copy = Copy::None,
            _ => (),
        }
    }
}

impl Default for Flow {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether a message is the last of a step's reply.
fn ends(step: Step, tag: u8) -> bool {
    match step {
        Step::Parse => tag == b'1',
        Step::Bind => tag == b'2',
        Step::Close => tag == b'3',
        Step::DescribeStatement | Step::DescribePortal => matches!(tag, b'T' | b'n'),
        Step::Execute => matches!(tag, b'C' | b'I' | b's'),
        Step::Sync | Step::Query | Step::FunctionCall | Step::CopyEnd => false,
    }
}

/// Whether a message can occur within a step's reply.
fn belongs(step: Step, tag: u8) -> bool {
    match step {
        Step::DescribeStatement => tag == b't',
        Step::Execute => matches!(tag, b'D' | b'G' | b'H' | b'W' | b'd' | b'c'),
        Step::Query => matches!(
            tag,
            b'C' | b'I' | b'T' | b'D' | b'G' | b'H' | b'W' | b'd' | b'c'
        ),
        Step::FunctionCall => tag == b'V',
        Step::Parse
        | Step::Bind
        | Step::Close
        | Step::DescribePortal
        | Step::Sync
        | Step::CopyEnd => false,
    }
}

fn reply(whose: Whose, done: Option<Step>) -> Reply {
    Reply {
        forward: whose == Whose::Clients,
        done,
        then: Vec::new(),
        failed: None,
    }
}
