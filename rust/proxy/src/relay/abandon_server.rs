//! Gives up a server whose answer no client waits for any more.

use std::future::poll_fn;
use std::io;
use std::rc::Rc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::Buf;
use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::session::Session;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use tokio::task::coop::poll_proceed;
use tokio::time::{sleep, timeout};

use super::hangup::WRITE_WITHIN;
use super::takeover::KeepAliveGuard;
use super::{HeldServer, Relay};
use crate::liveness::is_server_lost;
use crate::net::stream::{read, write};
use crate::server::{self, ServerConn};

/// The time limit of the cancel request, and the pause between two looks at a server that ignores it.
const MOMENT: Duration = Duration::from_secs(1);

/// What a server still sends.
struct OwedOutput {
    /// The rest of a partly processed message.
    bytes: usize,
    /// The number of `ReadyForQuery`.
    requests: usize,
}

impl Relay {
    /// Answers 08007 for a request that `query_s` has cancelled in vain: no cancel ends a commit.
    pub(super) fn on_overdue(&mut self) {
        let may_commit =
            self.session.activity() != ClientActivity::Transaction && self.session.replies().pending_ready_count() > 0;
        if !may_commit
            || !self.at.activity.is_cancelled()
            || !self.is_flushed()
            || self.session.replies().is_in_copy_in()
        {
            return;
        }
        if let Some(held) = self.phase.take_server() {
            let in_message = held.is_mid_message();
            self.abandon_server(held, Duration::ZERO);
            self.forget_in_flight();
            self.apply_loss_action(in_message, false, Session::on_overdue);
        }
    }

    /// Closes a server. A running statement gets `within` to finish, as it could without a proxy:
    /// some clients send a statement and leave. After that it is cancelled.
    ///
    /// A commit goes on waiting for its standby. The pool counts its server until then, or such
    /// backends would use up `max_connections`.
    pub(super) fn abandon_server(&self, held: HeldServer, within: Duration) {
        self.at.detach_server();
        let (shard, pool) = (Rc::clone(&self.shard), Rc::clone(&self.pool));
        let HeldServer {
            id,
            mut server,
            passing,
            ..
        } = held;
        let target = pool.node_of(id).and_then(|node| shard.node_endpoint(node));
        let (Some(target), Some(key), true) = (target, server.key.clone(), self.session.replies().is_running()) else {
            return pool.remove_lost(&shard, id);
        };
        let mut owed = OwedOutput {
            bytes: passing.map_or(0, |(left, _)| left),
            requests: self.session.replies().pending_ready_count(),
        };
        let has_writes_behind = owed.requests > 1 && !matches!(self.session.activity(), ClientActivity::Read { .. });
        let is_cut = self.source.is_mid_message() || (within.is_zero() && !server.is_flushed());
        // Keep the process alive until the statement has ended or is cancelled.
        let bound = KeepAliveGuard::new(&shard);
        crate::task::spawn_local(async move {
            while owed.requests > 0 && !within.is_zero() {
                let (limit, left) = if has_writes_behind {
                    (WRITE_WITHIN, owed.requests - 1)
                } else {
                    (within, 0)
                };
                match timeout(limit, owed.discard(&mut server, left)).await {
                    Err(_) => break,
                    Ok(Ok(())) if left > 0 => (),
                    Ok(_) => return pool.remove_lost(&shard, id),
                }
            }
            let cancel = async || {
                let sent = server::send_cancel(&target, &key, MOMENT).await;
                sent.unwrap_or_else(|wrong| {
                    tracing::debug!("could not cancel the statement of a lost client: {wrong}");
                });
            };
            cancel().await;
            drop(bound);
            // A server that waits for more input ends at this.
            server.queue_message(&FromClient::Terminate);
            owed.requests = owed.requests.max(1);
            let left = owed.requests - 1;
            while !is_cut && pool.node_of(id).is_some() && !server.stream.as_tcp().is_some_and(is_server_lost) {
                if timeout(MOMENT, owed.discard(&mut server, left)).await.is_ok() {
                    break;
                }
            }
            drop(server);
            pool.remove_lost(&shard, id);
            if left > 0 {
                // The next request has begun. The server notices the closed connection only when it answers.
                sleep(MOMENT).await;
                cancel().await;
            }
        });
    }
}

impl OwedOutput {
    /// Sends what is queued, and discards the output until only `left` requests are unanswered.
    async fn discard(&mut self, server: &mut ServerConn, left: usize) -> io::Result<()> {
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        poll_fn(|cx| {
            loop {
                write(&mut server.stream, &mut server.unsent, cx)?;
                let length = self.bytes.min(server.unread.len());
                server.unread.advance(length);
                self.bytes -= length;
                if self.requests <= left {
                    return Poll::Ready(Ok(()));
                } else if let Some(frame) = rules.peek_header(&server.unread).map_err(io::Error::other)? {
                    self.requests -= usize::from(frame.tag == b'Z');
                    self.bytes = frame.len;
                } else {
                    // An endless result must not keep the shard.
                    ready!(poll_proceed(cx)).made_progress();
                    if ready!(read(&mut server.stream, &mut server.unread, cx))? == 0 {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                }
            }
        })
        .await
    }
}
