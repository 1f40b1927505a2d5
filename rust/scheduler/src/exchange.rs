//! Passes one request to the application when its turn has come, and the response back.
//!
//! If the application accepts the request and then fails, the connection to HAProxy is closed without a response.
//! HAProxy then does what it does without the scheduler: it repeats a GET, and answers anything else with 502.

use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use flightmode_scheduler::rules::{Arrival, Verdict};
use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, copy_bidirectional, sink};
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::connections::{Body, Driver, Link, Pool};
use crate::early_answer::ReadToEnd;
use crate::queue::{Queue, Ticket};

pub const HEADER: HeaderName = HeaderName::from_static("x-forwarded-scheduler");
/// HAProxy has a body of this size complete before it sends the request.
const SMALL_BODY_BYTES: u64 = 32 * 1024;

/// Takes the response.  It is closed when the client has left.
pub type Reply = oneshot::Sender<Response<Body>>;

/// What HAProxy says in `HEADER`: `BACKEND ADDRESS WAIT_MS MOST_RUNNING [TIMEOUT_MS]`.
pub struct Route {
    header: HeaderValue,
    app: String,
    longest_wait: Duration,
    most_running: usize,
    /// For the response's head.  Only the backend that skips the router sets it.
    pub timeout: Option<Duration>,
}

impl Route {
    pub fn parse(header: HeaderValue) -> Option<Self> {
        let mut words = header.to_str().ok()?.split(' ').skip(1);
        let app = words.next()?.to_owned();
        let longest_wait = Duration::from_millis(words.next()?.parse().ok()?);
        let most_running = words.next()?.parse().ok()?;
        let timeout = words
            .next()
            .map(str::parse)
            .transpose()
            .ok()?
            .map(Duration::from_millis);
        Some(Self {
            header,
            app,
            longest_wait,
            most_running,
            timeout,
        })
    }
}

pub struct Exchange {
    pub queue: Rc<Queue>,
    pub pool: Rc<Pool>,
    pub return_socket: Rc<PathBuf>,
    pub route: Route,
}

impl Exchange {
    pub async fn run(self, mut request: Request<Incoming>, mut reply: Reply) {
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let Some((mut request, must_run)) = take_small_write(request).await else {
            return;
        };
        let (ticket, verdict) = self.queue.join(&self.describe(&request));
        let verdict = tokio::select! {
            biased;
            () = reply.closed(), if !must_run => {
                ticket.note_disconnect();
                return;
            }
            verdict = verdict => verdict,
        };
        match verdict {
            Ok(Verdict::Start) => {}
            Ok(Verdict::TimeOut) => return drop(timeout(self.route.longest_wait * 2, reply.closed()).await),
            _ => return drop(reply.send(build_unanswered(StatusCode::SERVICE_UNAVAILABLE, "refused"))),
        }
        let forwarder = Forwarder {
            upgrade,
            longest_wait: self.route.longest_wait,
            must_run,
        };
        // HAProxy repeats a request that has skipped the router, and that second try gets a new connection.
        // Some servers send a body after the head of a HEAD's response, so only a GET qualifies.
        let may_reuse = self.route.timeout.is_some() && request.method() == Method::GET;
        if let Ok(address) = self.route.app.parse()
            && let Ok(app) = self.pool.connect(address, may_reuse).await
        {
            match forwarder.run(app, request, reply, Some(ticket)).await {
                Outcome::Reusable(app) if may_reuse => self.pool.keep(address, app),
                Outcome::Unanswered => self.pool.pause(),
                _ => {}
            }
            return;
        }
        // The application accepts no connection.  The request has not run, so HAProxy may try another machine.
        drop(ticket);
        request.headers_mut().insert(HEADER, self.route.header);
        if let Ok(stream) = UnixStream::connect(&*self.return_socket).await
            && let Ok(haproxy) = Link::new(stream).await
        {
            forwarder.run(haproxy, request, reply, None).await;
        }
    }

    fn describe<'a>(&self, request: &'a Request<Body>) -> Arrival<'a> {
        let client = request
            .headers()
            .get("x-forwarded-for")
            .and_then(|value| value.to_str().ok()?.parse().ok());
        Arrival {
            method: request.method().as_str(),
            path: request.uri().path(),
            query: request.uri().query().unwrap_or_default(),
            client: client.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
            longest_wait_s: self.route.longest_wait.as_secs_f64(),
            most_running: self.route.most_running,
        }
    }
}

/// Reads the small body of a request that may change something.  That request must run even if its client leaves, as
/// a beacon or a webhook does.  Returns None if the body broke off.
async fn take_small_write(request: Request<Incoming>) -> Option<(Request<Body>, bool)> {
    let is_small = request
        .body()
        .size_hint()
        .exact()
        .is_some_and(|bytes| bytes <= SMALL_BODY_BYTES);
    if request.method().is_safe() || !is_small {
        return Some((request.map(Either::Left), false));
    }
    let (head, body) = request.into_parts();
    let bytes = body.collect().await.ok()?.to_bytes();
    Some((Request::from_parts(head, Either::Right(Full::new(bytes))), true))
}

/// HAProxy knows this by the header, and answers with its own page.
pub fn build_unanswered(status: StatusCode, reason: &'static str) -> Response<Body> {
    let mut response = Response::new(Either::Right(Full::default()));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert("x-flightmode-unanswered", HeaderValue::from_static(reason));
    response
}

/// What has become of a request's connection.
enum Outcome<S: AsyncRead + AsyncWrite + Unpin> {
    Reusable(Box<Link<S>>),
    Closed,
    /// The other side has closed it, or has sent no HTTP.
    Unanswered,
}

/// Forwards a request that has got its turn.
struct Forwarder {
    upgrade: Option<OnUpgrade>,
    longest_wait: Duration,
    must_run: bool,
}

impl Forwarder {
    async fn run<S>(
        self,
        mut link: Box<Link<S>>,
        request: Request<Body>,
        mut reply: Reply,
        mut ticket: Option<Ticket>,
    ) -> Outcome<S>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        // A server may drop a request whose connection closes before it is read.
        let forwards_disconnect = !(self.must_run && reply.is_closed());
        let mut response = std::pin::pin!(link.sender.send_request(request.map(ReadToEnd::new)));
        let mut is_open = true;
        let response = loop {
            tokio::select! {
                biased;
                _ = poll_fn(|context| link.driver.poll_without_shutdown(context)), if is_open => is_open = false,
                response = &mut response => break response,
                () = reply.closed(), if forwards_disconnect => {
                    self.forward_disconnect(link.driver, ticket).await;
                    return Outcome::Closed;
                }
                () = std::future::ready(()), if !is_open => return Outcome::Unanswered,
            }
        };
        let Ok(response) = response else {
            return Outcome::Unanswered;
        };
        // Some servers send a body although the status forbids one.  It would pass for the next response.
        let is_ordinary = response.status() == StatusCode::OK;
        let is_upgrade = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_upgrade || is_event_stream(&response) {
            // Free the slot: a stream lasts as long as its client likes, and holds no thread of an asynchronous server.
            ticket.take().inspect(Ticket::note_answer);
        }
        ticket.as_ref().inspect(|ticket| ticket.note_answer());
        let is_client_connected = reply.send(response.map(Either::Left)).is_ok();
        // This ends with the response's body, or when HAProxy no longer takes it.
        if is_open && link.finish().await && is_ordinary {
            return Outcome::Reusable(link);
        }
        if let Some(upgrade) = self.upgrade.filter(|_| is_upgrade && is_client_connected) {
            let _ = tunnel(upgrade, link.driver).await;
        }
        Outcome::Closed
    }

    /// Closes our half of the connection, which an asynchronous server reports as a disconnect.
    ///
    /// A thread works on regardless, and so may a task.  So the slot is kept until the response begins, at most for
    /// `longest_wait`.  If the server closes without one, it is kept for the rest of the page's usual time, up to 5 s.
    /// Otherwise impatient clients could start any number of requests.
    async fn forward_disconnect<S>(self, driver: Driver<S>, ticket: Option<Ticket>)
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let Some(ticket) = ticket else { return };
        let usual_end = sleep(ticket.note_disconnect());
        let mut stream = driver.into_parts().io.into_inner();
        if stream.shutdown().await.is_ok() {
            match timeout(
                self.longest_wait,
                copy(&mut tokio::io::AsyncReadExt::take(&mut stream, 1), &mut sink()),
            )
            .await
            {
                Ok(Ok(1)) => ticket.note_answer(),
                _ => usual_end.await,
            }
        }
    }
}

fn is_event_stream(response: &Response<Incoming>) -> bool {
    response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

async fn tunnel<S>(upgrade: OnUpgrade, driver: Driver<S>) -> std::io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut haproxy = TokioIo::new(upgrade.await.map_err(std::io::Error::other)?);
    let app = driver.into_parts();
    haproxy.write_all(&app.read_buf).await?;
    copy_bidirectional(&mut haproxy, &mut app.io.into_inner().0)
        .await
        .map(drop)
}
