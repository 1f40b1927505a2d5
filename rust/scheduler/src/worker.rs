//! Takes HAProxy's connections, and the commands of the entry's controller.
//!
//! A command is a request whose header `X-Forwarded-Scheduler` is `ping` (HAProxy's check), `report` (the controller),
//! or `hold MILLISECONDS`, which starts no request for that long.

use std::cell::Cell;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use crate::connections::{Body, LARGEST_HEAD_BYTES, MOST_HEADERS, Pool};
use crate::exchange::{Exchange, HEADER, Route, build_unanswered};
use crate::queue::Queue;

pub const HEARTBEAT: Duration = Duration::from_secs(1);
const RETURN_SOCKET: &str = "scheduler-return.sock";
/// Has `Scheduler::safe_load`, for the next worker.
const SAFE_LOAD_FILE: &str = "scheduler.safe-load";
const SAVE_EVERY: Duration = Duration::from_secs(10);
/// As HAProxy's `hard-stop-after`.  One WebSocket would keep an old worker for ever.
const DRAIN_TIMEOUT: Duration = Duration::from_hours(24);

#[derive(Clone)]
struct Worker {
    queue: Rc<Queue>,
    pool: Rc<Pool>,
    return_socket: Rc<PathBuf>,
    is_draining: Rc<Cell<bool>>,
    /// Each task has a copy, so the channel closes when the last one has ended.
    _task_guard: mpsc::Sender<()>,
}

/// Serves until the supervisor has gone, and then until all requests have ended.
pub async fn serve(run_dir: &Path) -> io::Result<()> {
    // After a panic, the scheduler's state may be inconsistent.  The supervisor starts a new worker.
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report_panic(panic);
        std::process::abort();
    }));
    let (task_guard, mut all_ended) = mpsc::channel(1);
    let safe_load_file = run_dir.join(SAFE_LOAD_FILE);
    let safe_load = std::fs::read_to_string(&safe_load_file)
        .ok()
        .and_then(|text| text.parse().ok());
    let worker = Worker {
        queue: Queue::new(safe_load.unwrap_or_default()),
        pool: Rc::default(),
        return_socket: Rc::new(run_dir.join(RETURN_SOCKET)),
        is_draining: Rc::default(),
        _task_guard: task_guard,
    };
    spawn_local(worker.queue.clone().keep_ticking());
    spawn_local(worker.pool.clone().keep_closing());
    let listener = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    tokio::select! {
        () = worker.keep_accepting(&listener) => {}
        () = keep_saving_safe_load(&worker.queue, &safe_load_file) => {}
        outcome = send_heartbeats() => outcome?,
    }
    refuse_connections(listener, &worker)?;
    worker.is_draining.set(true);
    drop(worker);
    let _ = timeout(DRAIN_TIMEOUT, all_ended.recv()).await;
    Ok(())
}

/// Makes HAProxy's next connection fail, and serves those that it has already made.
fn refuse_connections(listener: UnixListener, worker: &Worker) -> io::Result<()> {
    let listener = listener.into_std()?;
    // Our standard input is the same socket and can't be closed, but a shutdown applies to both.
    std::os::unix::net::UnixStream::from(listener.as_fd().try_clone_to_owned()?).shutdown(std::net::Shutdown::Read)?;
    while let Ok((stream, _)) = listener.accept() {
        stream.set_nonblocking(true)?;
        spawn_local(worker.clone().serve_connection(UnixStream::from_std(stream)?));
    }
    Ok(())
}

async fn keep_saving_safe_load(queue: &Queue, file: &Path) {
    let mut saved = queue.safe_load();
    loop {
        sleep(SAVE_EVERY).await;
        let safe_load = queue.safe_load();
        if safe_load != std::mem::replace(&mut saved, safe_load)
            && let Err(error) = std::fs::write(file, safe_load.to_string())
        {
            eprintln!("flightmode-scheduler: {}: {error}", file.display());
        }
    }
}

/// Returns when the supervisor has gone.
async fn send_heartbeats() -> io::Result<()> {
    let mut output = std::os::unix::net::UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    output.set_nonblocking(true)?;
    let mut supervisor = UnixStream::from_std(output.try_clone()?)?;
    while timeout(HEARTBEAT, supervisor.read(&mut [0])).await.is_err() {
        // If the supervisor does not read, it is the one that hangs.
        let _ = output.write(b".");
    }
    Ok(())
}

impl Worker {
    async fn keep_accepting(&self, listener: &UnixListener) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(spawn_local(self.clone().serve_connection(stream))),
                Err(error) => {
                    eprintln!("flightmode-scheduler: can't accept a connection: {error}");
                    sleep(HEARTBEAT).await;
                }
            }
        }
    }

    async fn serve_connection(self, stream: UnixStream) {
        let mut builder = Builder::new();
        builder
            .auto_date_header(false)
            .max_headers(MOST_HEADERS)
            .max_buf_size(LARGEST_HEAD_BYTES);
        let service = service_fn(|request| self.clone().respond(request));
        // HAProxy logs a connection that breaks.
        let _ = builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
            .await;
    }

    /// hyper drops this future when the client leaves.  So the exchange is a task of its own, which can go on.
    async fn respond(self, mut request: Request<Incoming>) -> Result<Response<Body>, oneshot::error::RecvError> {
        let header = request.headers_mut().remove(HEADER);
        let Some(route) = header.clone().and_then(Route::parse) else {
            return Ok(self.run_command(
                header
                    .as_ref()
                    .and_then(|command| command.to_str().ok())
                    .unwrap_or_default(),
            ));
        };
        let (reply, response) = oneshot::channel();
        let head_timeout = route.timeout;
        let is_draining = self.is_draining.clone();
        let exchange = Exchange {
            queue: self.queue.clone(),
            pool: self.pool.clone(),
            return_socket: self.return_socket.clone(),
            route,
        };
        spawn_local(async move {
            exchange.run(request, reply).await;
            drop(self);
        });
        let mut response = match head_timeout {
            Some(head_timeout) => timeout(head_timeout, response)
                .await
                .unwrap_or_else(|_| Ok(build_unanswered(StatusCode::GATEWAY_TIMEOUT, "timeout")))?,
            None => response.await?,
        };
        // HAProxy reuses some connections, and closes them when they are idle.  A busy one would keep us for ever.
        if is_draining.get() && response.status() != StatusCode::SWITCHING_PROTOCOLS {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response)
    }

    fn run_command(&self, command: &str) -> Response<Body> {
        let hold_ms = command
            .strip_prefix("hold ")
            .and_then(|milliseconds| milliseconds.parse().ok());
        let mut response = Response::new(Either::Right(Full::default()));
        match (command, hold_ms) {
            ("ping", _) => {}
            ("report", _) => {
                let json = serde_json::to_vec(&self.queue.report()).expect("a report has only numbers and texts");
                *response.body_mut() = Either::Right(Full::from(json));
            }
            (_, Some(hold_ms)) => self.queue.hold(Duration::from_millis(hold_ms)),
            _ => *response.status_mut() = StatusCode::BAD_REQUEST,
        }
        response
    }
}
