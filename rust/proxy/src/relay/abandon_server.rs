//! Gives up a server whose answer no client waits for any more.

use std::future::poll_fn;
use std::io;
use std::net::Shutdown;
use std::rc::Rc;
use std::time::Duration;

use bytes::Buf;
use flightmode_pooler::hold::ClientActivity;
use flightmode_pooler::session::Session;
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use socket2::SockRef;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::takeover::KeepAliveGuard;
use super::{HeldServer, Relay};
use crate::liveness::is_server_lost;
use crate::net::stream::read;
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
        // Keep the process alive until the statement has ended or is cancelled.
        let bound = KeepAliveGuard::new(&shard);
        tokio::task::spawn_local(async move {
            let may_end = owed.requests > 0 && within > Duration::ZERO;
            if may_end && timeout(within, finish_requests(&mut server, &mut owed)).await.is_ok() {
                return pool.remove_lost(&shard, id);
            }
            if let Err(wrong) = server::send_cancel(&target, &key, MOMENT).await {
                tracing::debug!("could not cancel the statement of a lost client: {wrong}");
            }
            drop(bound);
            // Only the running request counts. A server that waits for input sees its end.
            owed.requests = 1;
            let is_shut =
                (server.stream.socket()).is_some_and(|one| SockRef::from(&one).shutdown(Shutdown::Write).is_ok());
            while is_shut && pool.node_of(id).is_some() && !server.stream.as_tcp().is_some_and(is_server_lost) {
                if timeout(MOMENT, discard_output(&mut server, &mut owed)).await.is_ok() {
                    break;
                }
            }
            pool.remove_lost(&shard, id);
        });
    }
}

async fn finish_requests(server: &mut ServerConn, owed: &mut OwedOutput) -> io::Result<()> {
    server.stream.write_all(&server.unsent).await?;
    server.stream.flush().await?;
    discard_output(server, owed).await
}

async fn discard_output(server: &mut ServerConn, owed: &mut OwedOutput) -> io::Result<()> {
    let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
    loop {
        let length = owed.bytes.min(server.unread.len());
        server.unread.advance(length);
        owed.bytes -= length;
        if owed.bytes == 0 && owed.requests == 0 {
            return Ok(());
        } else if let Some(frame) = rules.peek_header(&server.unread).map_err(io::Error::other)? {
            owed.requests -= usize::from(frame.tag == b'Z');
            owed.bytes = frame.len;
        } else if poll_fn(|cx| read(&mut server.stream, &mut server.unread, cx)).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}
