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
pub enum RequestKind {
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

impl RequestKind {
    fn ends_with_ready(self) -> bool {
        matches!(self, Self::Sync | Self::Query | Self::FunctionCall)
    }
}

/// The sender of a message, and the side that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The client sent it, and the server answers.
    Clients,
    /// The proxy sent it, and the server answers. The client sees nothing of it.
    Ours,
    /// The client sent it, and the proxy answers. The server sees nothing of it.
    Local,
}

/// What to do with a client's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendAction {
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
pub struct ReplyAction {
    /// Whether the client gets it.
    pub forward: bool,
    /// The step that this message completes.
    pub done: Option<RequestKind>,
    /// The steps that the proxy must answer itself, right after this message.
    pub then: Vec<RequestKind>,
    /// Set for an error in a group. Boxed, because errors are rare.
    pub failed: Option<Box<SkippedSteps>>,
}

/// The steps that an error in a group skips.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SkippedSteps {
    /// These steps of the client will never be answered.
    pub dropped: Vec<RequestKind>,
    /// The proxy's own steps that will never be answered.
    pub dropped_ours: Vec<RequestKind>,
    /// A COPY has failed after a Sync was sent. The server either ignored that Sync among the rows,
    /// or will answer it. The proxy can't tell which, so the server MUST NOT serve another client.
    pub in_doubt: bool,
}

/// What a client gets instead of the replies of a lost server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubstituteReply {
    /// The error of the table in `hold`.
    Error,
    /// `ReadyForQuery`.
    Ready,
}

/// An unexpected reply. The server can't be used any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnexpectedReply {
    pub tag: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CopyState {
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
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own about the wire")]
pub struct PendingReplies {
    owed: VecDeque<(RequestKind, Requester)>,
    status: TxStatus,
    copy: CopyState,
    /// An error skips the rest of a group whose Sync has not been sent yet.
    skipping: bool,
    /// The client has begun a group, and has not sent its Sync.
    open_group: bool,
    /// The client has received an error since its last `ReadyForQuery`.
    failed: bool,
    /// If the COPY fails, the server may answer a Sync that was sent during it.
    may_be_ready: bool,
}

impl PendingReplies {
    pub fn new() -> Self {
        Self {
            owed: VecDeque::new(),
            status: TxStatus::Idle,
            copy: CopyState::None,
            skipping: false,
            open_group: false,
            failed: false,
            may_be_ready: false,
        }
    }

    /// The transaction status of the last `ReadyForQuery`.
    pub fn tx_status(&self) -> TxStatus {
        self.status
    }

    /// The number of unanswered messages, including the proxy's own.
    pub fn pending_count(&self) -> usize {
        self.owed.len()
    }

    /// How many `ReadyForQuery` the server owes.
    pub fn pending_ready_count(&self) -> usize {
        let is_ready = |(step, whose): &&(RequestKind, Requester)| step.ends_with_ready() && *whose != Requester::Local;
        self.owed.iter().filter(is_ready).count()
    }

    /// The messages that the server still answers, in order.
    pub fn list_owed(&self) -> Vec<RequestKind> {
        let sent = self.owed.iter().filter(|(_, whose)| *whose != Requester::Local);
        sent.map(|(step, _)| *step).collect()
    }

    /// Whether the server may serve another client.
    pub fn can_release_server(&self) -> bool {
        self.status == TxStatus::Idle && self.is_idle()
    }

    /// Whether nothing is in flight. A transaction may be open.
    pub fn is_idle(&self) -> bool {
        self.owed.is_empty() && self.copy == CopyState::None && !self.skipping && !self.open_group
    }

    /// Whether the rest of a group is dropped until its Sync.
    pub fn is_skipping(&self) -> bool {
        self.skipping
    }

    /// Whether the client is in a group, and all its messages so far were answered without an
    /// error.
    pub fn is_idle_in_group(&self) -> bool {
        self.open_group && !self.is_running() && !self.skipping
    }

    /// Whether the client has begun a group, and has not sent its Sync.
    pub fn is_in_group(&self) -> bool {
        self.open_group
    }

    /// Whether the server is running a simple query.
    pub fn is_in_query(&self) -> bool {
        matches!(self.owed.front(), Some((RequestKind::Query, _)))
    }

    /// Whether the server is answering the proxy's own Describe of a statement.
    pub fn is_describing(&self) -> bool {
        self.owed.front() == Some(&(RequestKind::DescribeStatement, Requester::Ours))
    }

    /// Whether a reply is outstanding or a COPY runs. Query timeouts count only then.
    pub fn is_running(&self) -> bool {
        !self.owed.is_empty() || self.copy != CopyState::None
    }

    /// Whether the server takes the rows of a COPY from the client.
    pub fn is_in_copy_in(&self) -> bool {
        matches!(self.copy, CopyState::In { .. } | CopyState::Both)
    }

    /// Queues a message that will be answered, and says what to do with it.
    pub fn on_sent(&mut self, step: RequestKind, whose: Requester) -> SendAction {
        if let (CopyState::In { synced }, RequestKind::Sync, Requester::Clients) = (&mut self.copy, step, whose) {
            if self.owed.front() == Some(&(RequestKind::Query, whose)) {
                return SendAction::Drop;
            }
            *synced = true;
            return SendAction::Forward;
        }
        if self.skipping && whose != Requester::Ours {
            if step != RequestKind::Sync {
                return SendAction::Drop;
            }
            self.skipping = false;
        }
        if whose != Requester::Ours {
            self.open_group = !step.ends_with_ready();
        }
        if whose != Requester::Local {
            self.owed.push_back((step, whose));
            return SendAction::Forward;
        }
        if self.owed.is_empty() {
            return SendAction::Answer;
        }
        self.owed.push_back((step, whose));
        SendAction::Later
    }

    /// Handles `CopyDone` or `CopyFail`. `CopyData` needs no call.
    pub fn on_copy_end_sent(&mut self) -> SendAction {
        if let CopyState::In { .. } = self.copy {
            self.copy = CopyState::None;
        } else if self.skipping || self.owed.is_empty() {
            return SendAction::Drop;
        } else {
            self.owed.push_back((RequestKind::CopyEnd, Requester::Clients));
        }
        SendAction::Forward
    }

    /// Handles the common server messages, which complete no step other than a Bind or Describe.
    /// Returns whether to forward the message. `None`: nothing has changed, call `on_reply`.
    pub fn on_passthrough(&mut self, tag: u8) -> Option<bool> {
        let &(step, whose) = self.owed.front()?;
        match (tag, step) {
            (b'T' | b'D', RequestKind::Query)
            | (b'D', RequestKind::Execute)
            | (b't', RequestKind::DescribeStatement) => {}
            (b'2', RequestKind::Bind) | (b'T' | b'n', RequestKind::DescribePortal | RequestKind::DescribeStatement)
                if self.is_next_from_server() =>
            {
                self.owed.pop_front();
            }
            _ => return None,
        }
        Some(whose == Requester::Clients)
    }

    /// Whether the server answers the second step of the queue, so that no local answer becomes
    /// due.
    fn is_next_from_server(&self) -> bool {
        let next = self.owed.get(1);
        next.is_some_and(|(step, whose)| *whose != Requester::Local && *step != RequestKind::CopyEnd)
    }

    /// Handles a server's message. `status` is set for a `ReadyForQuery`.
    ///
    /// A FATAL error MUST NOT be passed here: it means that the server is lost.
    pub fn on_reply(&mut self, tag: u8, status: Option<TxStatus>) -> Result<ReplyAction, UnexpectedReply> {
        let unasked = UnexpectedReply { tag };
        // Notices, parameters and notifications can come at any time, and answer nothing.
        if matches!(tag, b'N' | b'S' | b'A') {
            return Ok(build_action(Requester::Clients, None));
        }
        if self.is_late_ready(tag) {
            // The COPY failed before it read any rows, so the server did handle the Sync after it.
            if self.owed.is_empty() {
                self.skipping = false;
                self.open_group = false;
            }
            self.owed.push_front((RequestKind::Sync, Requester::Clients));
        }
        let &(step, whose) = self.owed.front().ok_or(unasked)?;
        match tag {
            b'Z' => {
                if !step.ends_with_ready() {
                    return Err(unasked);
                }
                self.status = status.ok_or(unasked)?;
                self.copy = CopyState::None;
                self.failed = false;
                Ok(self.finish_step(step, whose))
            }
            b'E' => Ok(self.on_error(step, whose)),
            _ if is_last_of_reply(step, tag) => Ok(self.finish_step(step, whose)),
            _ if is_part_of_reply(step, tag) => {
                self.on_copy_reply(step, tag);
                Ok(build_action(whose, None))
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
        may_be_ready && tag == b'Z' && next.is_none_or(|(step, _)| *step != RequestKind::Sync)
    }

    /// Gives up all outstanding replies, because the server is lost. Each waiting group gets one
    /// error and its `ReadyForQuery`. If a group has no Sync yet, its remaining messages are
    /// dropped.
    pub fn abandon_all(&mut self) -> Vec<SubstituteReply> {
        let mut instead = Vec::new();
        // Even a lone Sync gets an error: it would have committed the statements before it.
        let mut told = self.failed;
        for (step, whose) in self.owed.drain(..) {
            if whose == Requester::Ours || step == RequestKind::CopyEnd {
                continue;
            }
            if !told {
                instead.push(SubstituteReply::Error);
            }
            told = !step.ends_with_ready();
            if !told {
                instead.push(SubstituteReply::Ready);
            }
        }
        // If nothing is outstanding in the open group, a driver would not expect an error now. The
        // group's next message gets it.
        self.skipping |= self.open_group && told;
        self.failed = false;
        self.may_be_ready = false;
        self.copy = CopyState::None;
        instead
    }

    /// Sets the client's transaction status, after a reply that did not pass through this queue.
    pub fn set_status(&mut self, status: TxStatus) {
        self.status = status;
    }

    fn finish_step(&mut self, step: RequestKind, whose: Requester) -> ReplyAction {
        self.owed.pop_front();
        let mut reply = build_action(whose, Some(step));
        reply.then = self.take_local_steps();
        reply
    }

    /// Removes and returns the local steps at the front of the queue.
    fn take_local_steps(&mut self) -> Vec<RequestKind> {
        let mut turn = Vec::new();
        while let Some((step, whose)) = self.owed.front().copied() {
            match (step, whose) {
                // There was no COPY; the server ignores it too.
                (RequestKind::CopyEnd, _) => (),
                (_, Requester::Local) => turn.push(step),
                _ => break,
            }
            self.owed.pop_front();
        }
        turn
    }

    fn on_error(&mut self, step: RequestKind, whose: Requester) -> ReplyAction {
        let mut reply = build_action(whose, None);
        // If the proxy's own message fails inside a client's group, that group fails.
        reply.forward = whose != Requester::Ours || !step.ends_with_ready();
        self.failed = reply.forward;
        let copy = std::mem::replace(&mut self.copy, CopyState::None);
        if step.ends_with_ready() {
            reply.failed = self.may_be_ready.then(|| {
                Box::new(SkippedSteps {
                    in_doubt: true,
                    ..SkippedSteps::default()
                })
            });
            return reply;
        }
        let mut failed = SkippedSteps::default();
        loop {
            match self.owed.front().copied() {
                Some((RequestKind::Sync, _)) => break,
                Some((RequestKind::CopyEnd, _)) => (),
                Some((next, Requester::Ours)) => failed.dropped_ours.push(next),
                Some((next, _)) => failed.dropped.push(next),
                None => {
                    // A Sync among the rows of a COPY does not end the group. The next Sync does.
                    self.skipping = true;
                    self.may_be_ready = copy == (CopyState::In { synced: true });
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
    fn on_copy_in(&mut self, step: RequestKind) {
        while let Some((next, Requester::Clients)) = self.owed.get(1).copied() {
            match next {
                RequestKind::CopyEnd => self.copy = CopyState::None,
                // Ignored among the rows of a COPY (`copyfromparse.c`).
                RequestKind::Sync if step == RequestKind::Execute => {
                    self.copy = CopyState::In { synced: true };
                    // The group stays open, unless later messages have already decided that.
                    let mut behind = self.owed.iter().skip(2);
                    self.open_group |= behind.all(|(step, _)| *step == RequestKind::CopyEnd);
                }
                // The server ignores it here too, and the simple query has its own `ReadyForQuery`.
                RequestKind::Sync => self.may_be_ready = true,
                _ => return,
            }
            self.owed.remove(1);
            if next == RequestKind::CopyEnd {
                return;
            }
        }
    }

    fn on_copy_reply(&mut self, step: RequestKind, tag: u8) {
        match tag {
            b'G' => {
                self.copy = CopyState::In { synced: false };
                self.on_copy_in(step);
            }
            b'H' => self.copy = CopyState::Out,
            b'W' => self.copy = CopyState::Both,
            b'c' if self.copy == CopyState::Out => self.copy = CopyState::None,
            _ => (),
        }
    }
}

impl Default for PendingReplies {
    fn default() -> Self {
        Self::new()
    }
}

/// Whether a message is the last of a step's reply.
fn is_last_of_reply(step: RequestKind, tag: u8) -> bool {
    match step {
        RequestKind::Parse => tag == b'1',
        RequestKind::Bind => tag == b'2',
        RequestKind::Close => tag == b'3',
        RequestKind::DescribeStatement | RequestKind::DescribePortal => matches!(tag, b'T' | b'n'),
        RequestKind::Execute => matches!(tag, b'C' | b'I' | b's'),
        RequestKind::Sync | RequestKind::Query | RequestKind::FunctionCall | RequestKind::CopyEnd => false,
    }
}

/// Whether a message can occur within a step's reply.
fn is_part_of_reply(step: RequestKind, tag: u8) -> bool {
    match step {
        RequestKind::DescribeStatement => tag == b't',
        RequestKind::Execute => matches!(tag, b'D' | b'G' | b'H' | b'W' | b'd' | b'c'),
        RequestKind::Query => matches!(tag, b'C' | b'I' | b'T' | b'D' | b'G' | b'H' | b'W' | b'd' | b'c'),
        RequestKind::FunctionCall => tag == b'V',
        RequestKind::Parse
        | RequestKind::Bind
        | RequestKind::Close
        | RequestKind::DescribePortal
        | RequestKind::Sync
        | RequestKind::CopyEnd => false,
    }
}

fn build_action(whose: Requester, done: Option<RequestKind>) -> ReplyAction {
    ReplyAction {
        forward: whose == Requester::Clients,
        done,
        then: Vec::new(),
        failed: None,
    }
}
