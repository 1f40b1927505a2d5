//! Opens connections to the application, and keeps some briefly.
//!
//! For a quick page, a new connection is a large part of the work, for us and for the application.  But only a new one
//! finds the process that is free, or shows that the application has stopped listening.  So none is reused for long.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::task::Poll;
use std::time::{Duration, Instant};

use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{Builder, Connection, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::early_answer::{Discarding, ReadToEnd};

/// These are above HAProxy's own limits.
pub const MOST_HEADERS: usize = 128;
pub const LARGEST_HEAD_BYTES: usize = 128 * 1024;
const RECEIVE_BUFFER_BYTES: u32 = 128 * 1024;
const CONNECT_WITHIN: Duration = Duration::from_secs(2);
/// From a connection's opening.  It is far below the time after which servers close an idle one.
const REUSE_WITHIN: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_mins(1);

pub type Body = Either<Incoming, Full<Bytes>>;
pub type Driver<S> = Connection<TokioIo<Discarding<S>>, ReadToEnd<Body>>;

/// An HTTP connection.  It makes progress only while `driver` is polled.
pub struct Link<S: AsyncRead + AsyncWrite + Unpin> {
    pub sender: SendRequest<ReadToEnd<Body>>,
    pub driver: Driver<S>,
    opened: Instant,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Link<S> {
    pub async fn new(stream: S) -> io::Result<Box<Self>> {
        let (sender, driver) = Builder::new()
            .max_headers(MOST_HEADERS)
            .max_buf_size(LARGEST_HEAD_BYTES)
            .allow_spaces_after_header_name_in_responses(true)
            .ignore_invalid_headers_in_responses(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .handshake(TokioIo::new(Discarding(stream)))
            .await
            .map_err(io::Error::other)?;
        let opened = Instant::now();
        Ok(Box::new(Self { sender, driver, opened }))
    }

    /// Waits for the end of the current exchange, if any.  Returns whether the connection could take another.
    pub async fn finish(&mut self) -> bool {
        poll_fn(|context| match self.driver.poll_without_shutdown(context) {
            Poll::Ready(_) => Poll::Ready(false),
            Poll::Pending => self.sender.poll_ready(context).map(|outcome| outcome.is_ok()),
        })
        .await
    }
}

#[derive(Default)]
pub struct Pool {
    idle: RefCell<Vec<(SocketAddr, Box<Link<TcpStream>>)>>,
    has_grown: Notify,
    paused_at: Cell<Option<Instant>>,
}

impl Pool {
    /// The application may close an idle connection at any time, so set `may_reuse` only if HAProxy would retry the
    /// request.  Otherwise one idle connection is closed first, because it can occupy a worker.
    pub async fn connect(&self, address: SocketAddr, may_reuse: bool) -> io::Result<Box<Link<TcpStream>>> {
        self.close_old();
        let idle = self.idle.borrow_mut().pop();
        if let Some((_, mut link)) = idle.filter(|(peer, _)| may_reuse && *peer == address)
            && link.finish().await
        {
            return Ok(link);
        }
        Link::new(timeout(CONNECT_WITHIN, open(address)).await??).await
    }

    pub fn keep(&self, address: SocketAddr, link: Box<Link<TcpStream>>) {
        if self.paused_at.get().is_some_and(|began| began.elapsed() < PAUSE) {
            return;
        }
        self.idle.borrow_mut().push((address, link));
        self.close_old();
        self.has_grown.notify_one();
    }

    /// Keeps no connection for a while.  uWSGI closes each one after its response, and does not say so.
    pub fn pause(&self) {
        self.paused_at.set(Some(Instant::now()));
        self.idle.borrow_mut().clear();
    }

    /// Runs for ever, but wakes only after a connection was kept.
    pub async fn keep_closing(self: Rc<Self>) {
        loop {
            self.has_grown.notified().await;
            sleep(REUSE_WITHIN).await;
            self.close_old();
        }
    }

    fn close_old(&self) {
        let now = Instant::now();
        self.idle
            .borrow_mut()
            .retain(|(_, link)| now < link.opened + REUSE_WITHIN);
    }
}

async fn open(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    // Otherwise each stalled download can fill megabytes.
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    let stream = socket.connect(address).await?;
    // Without it, a small write can wait 40 ms for an acknowledgement.
    stream.set_nodelay(true)?;
    // A closed connection must not stay in TIME_WAIT, or those would fill the firewall's table of connections.
    stream.set_zero_linger()?;
    Ok(stream)
}
