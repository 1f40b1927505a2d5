//! A byte stream over TCP, a Unix socket or TLS.
//!
//! A task that wakes usually has data on one predictable socket, and on no other. So it tries that
//! socket directly (`try_read_some`), and only registers for wake-ups on the rest.
//!
//! These direct reads do not use up the task's Tokio budget. A caller that loops while there are
//! data must yield by itself (see `relay`).

use std::cell::RefCell;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::{Buf, BytesMut};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{client, server};

use crate::net::buffers::acquire_buffer;
use crate::net::prefixed::PrefixedStream;

/// A connection to a client or to a server.
pub enum Stream {
    Tcp(TcpStream),
    Unix(UnixStream),
    /// TLS to a server.
    Tls(Box<client::TlsStream<TcpStream>>),
    /// TLS from a client.
    ClientTls(Box<server::TlsStream<PrefixedStream>>),
    /// A placeholder while the stream is moved or upgraded.
    Gone,
}

impl Stream {
    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_) | Self::ClientTls(_))
    }

    /// The TLS version, such as `TLSv1_3`. `None` without TLS.
    pub fn tls_version(&self) -> Option<String> {
        let version = match self {
            Self::Tls(stream) => stream.get_ref().1.protocol_version(),
            Self::ClientTls(stream) => stream.get_ref().1.protocol_version(),
            _ => None,
        };
        version.map(|version| format!("{version:?}"))
    }

    /// The underlying TCP stream, if there is one.
    pub fn as_tcp(&self) -> Option<&TcpStream> {
        match self {
            Self::Tcp(stream) => Some(stream),
            Self::Tls(stream) => Some(stream.get_ref().0),
            Self::ClientTls(stream) => Some(&stream.get_ref().0.stream),
            _ => None,
        }
    }

    /// Whether the client's cgroup has a path that begins with one of `prefixes`.
    pub fn is_worker(&self, prefixes: &[String]) -> bool {
        match self {
            Self::Unix(stream) => flightmode_cgroups::is_unix_worker(stream, prefixes),
            _ => self
                .as_tcp()
                .is_some_and(|stream| flightmode_cgroups::is_tcp_worker(stream, prefixes)),
        }
    }

    /// The underlying socket, TCP or Unix.
    pub fn socket(&self) -> Option<BorrowedFd<'_>> {
        match self {
            Self::Unix(stream) => Some(stream.as_fd()),
            _ => self.as_tcp().map(AsFd::as_fd),
        }
    }

    /// Whether TLS still buffers written data. TLS accepts more than the socket takes, and sends
    /// the rest only on a flush. So a caller that waits for its writes must check this too.
    pub fn has_buffered_tls(&self) -> bool {
        match self {
            Self::Tls(stream) => stream.get_ref().1.wants_write(),
            Self::ClientTls(stream) => stream.get_ref().1.wants_write(),
            _ => false,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context, into: &mut ReadBuf) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Unix(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, into),
            Self::ClientTls(stream) => Pin::new(stream).poll_read(cx, into),
            Self::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Unix(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::ClientTls(stream) => Pin::new(stream).poll_write(cx, bytes),
            Self::Gone => Poll::Ready(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Unix(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::ClientTls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Gone => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::ClientTls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Gone => Poll::Ready(Ok(())),
        }
    }
}

const READABLE: Interest = Interest::READABLE;

thread_local! {
    /// One read buffer for the whole shard, so that a client that waits for data needs none.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; 16 << 10].into());
}

fn append(into: &mut BytesMut, found: &[u8]) {
    acquire_buffer(into);
    into.extend_from_slice(found);
}

/// Reads once, and appends the data to `into`.
pub fn read(stream: &mut Stream, into: &mut BytesMut, cx: &mut Context) -> Poll<io::Result<usize>> {
    loop {
        match stream {
            Stream::Tcp(stream) => ready!(stream.poll_read_ready(cx))?,
            Stream::Unix(stream) => ready!(stream.poll_read_ready(cx))?,
            other => {
                return SCRATCH.with_borrow_mut(|scratch| {
                    let mut found = ReadBuf::new(scratch);
                    ready!(Pin::new(other).poll_read(cx, &mut found))?;
                    append(into, found.filled());
                    Poll::Ready(Ok(found.filled().len()))
                });
            }
        }
        match read_some(stream, into) {
            Err(wrong) if wrong.kind() == io::ErrorKind::WouldBlock => (),
            done => return Poll::Ready(done),
        }
    }
}

/// Reads without waiting, and returns the length. `None`: there are no data, or only `read` can
/// tell.
pub fn try_read_some(stream: &Stream, into: &mut BytesMut) -> Option<usize> {
    read_some(stream, into).ok()
}

fn read_some(stream: &Stream, into: &mut BytesMut) -> io::Result<usize> {
    SCRATCH.with_borrow_mut(|scratch| {
        let length = stream.try_read(scratch)?;
        append(into, &scratch[..length]);
        Ok(length)
    })
}

/// Like `read`, without waiting and without registering a wake-up. `WouldBlock` if there are no
/// data.
pub fn read_now(stream: &mut Stream, into: &mut BytesMut) -> io::Result<usize> {
    if let Stream::Tcp(_) | Stream::Unix(_) = stream {
        return read_some(stream, into);
    }
    match read(stream, into, &mut Context::from_waker(Waker::noop())) {
        Poll::Ready(done) => done,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}

/// Writes as much as the socket takes now, and returns the length. An error counts as zero: `write`
/// reports it when it sends the rest.
pub fn write_now(stream: &Stream, bytes: &[u8]) -> usize {
    let done = match stream {
        Stream::Tcp(stream) => stream.try_write(bytes),
        Stream::Unix(stream) => stream.try_write(bytes),
        _ => Ok(0),
    };
    done.unwrap_or(0)
}

/// Writes as much as the socket takes now, and removes that from `bytes`.
pub fn write(stream: &mut Stream, bytes: &mut BytesMut, cx: &mut Context) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.poll_write_once(bytes, cx) {
            Poll::Pending => break,
            Poll::Ready(Ok(0)) => return Err(io::ErrorKind::WriteZero.into()),
            Poll::Ready(Ok(length)) => bytes.advance(length),
            Poll::Ready(Err(wrong)) => return Err(wrong),
        }
    }
    if stream.has_buffered_tls()
        && let Poll::Ready(Err(wrong)) = Pin::new(stream).poll_flush(cx)
    {
        return Err(wrong);
    }
    Ok(())
}

impl Stream {
    /// Reads without waiting. `WouldBlock` if there are no data, and always for TLS, which needs a
    /// waker.
    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        let most = into.len();
        let mut short = None;
        let mut read = |socket: SockRef| {
            let length = (&*socket).read(into)?;
            if length == 0 || length == most {
                return Ok(length);
            }
            // A short read has emptied the socket. Clear its readiness, as Tokio's own streams do,
            // to save a system call.
            short = Some(length);
            Err(io::ErrorKind::WouldBlock.into())
        };
        let done = match self {
            Self::Tcp(stream) => stream.try_io(READABLE, || read(SockRef::from(stream))),
            Self::Unix(stream) => stream.try_io(READABLE, || read(SockRef::from(stream))),
            _ => Err(io::ErrorKind::WouldBlock.into()),
        };
        short.map_or(done, Ok)
    }

    fn poll_write_once(&mut self, bytes: &[u8], cx: &mut Context) -> Poll<io::Result<usize>> {
        loop {
            let done = match self {
                Self::Tcp(stream) => stream.try_write(bytes),
                Self::Unix(stream) => stream.try_write(bytes),
                other => return Pin::new(other).poll_write(cx, bytes),
            };
            match done {
                Err(wrong) if wrong.kind() == io::ErrorKind::WouldBlock => (),
                done => return Poll::Ready(done),
            }
            match self {
                Self::Tcp(stream) => ready!(stream.poll_write_ready(cx))?,
                Self::Unix(stream) => ready!(stream.poll_write_ready(cx))?,
                _ => (),
            }
        }
    }
}
