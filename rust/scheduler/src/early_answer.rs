//! Saves the answer of an application that has not read its request's body, such as a 401 to an upload.
//!
//! gunicorn then closes the connection.  hyper and HAProxy 2.6 both give up at a failed write, although the answer
//! waits to be read.  So no write may fail: neither ours to the application, nor HAProxy's to us.

use std::io::{self, ErrorKind, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::spawn_local;

/// A connection that discards what its peer no longer takes.  Reading still shows that the peer has gone.
pub struct Discarding<S>(pub S);

fn discard_if_closed(outcome: io::Result<usize>, bytes: usize) -> io::Result<usize> {
    match outcome {
        Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => Ok(bytes),
        other => other,
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Discarding<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context, buffer: &mut ReadBuf) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Discarding<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0)
            .poll_write(context, bytes)
            .map(|outcome| discard_if_closed(outcome, bytes.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context,
        slices: &[IoSlice],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0)
            .poll_write_vectored(context, slices)
            .map(|outcome| discard_if_closed(outcome, slices.iter().map(|slice| slice.len()).sum()))
    }

    fn is_write_vectored(&self) -> bool {
        self.0.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// A request's body that is read to its end, even if it is dropped before.
pub struct ReadToEnd<B: Body + Unpin + 'static>(Option<B>);

impl<B: Body + Unpin> ReadToEnd<B> {
    pub fn new(body: B) -> Self {
        Self(Some(body))
    }
}

impl<B: Body + Unpin> Body for ReadToEnd<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        match &mut self.0 {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(B::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_default(B::size_hint)
    }
}

impl<B: Body + Unpin> Drop for ReadToEnd<B> {
    fn drop(&mut self) {
        if let Some(mut body) = self.0.take().filter(|body| !body.is_end_stream()) {
            spawn_local(async move { while let Some(Ok(_)) = body.frame().await {} });
        }
    }
}
