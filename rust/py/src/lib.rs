//! The Python binding of the proxy (`flightmode._native`). It takes and returns JSON.
//!
//! The proxy's threads never take the interpreter's lock, so a slow Python delays no client.

use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use flightmode_proxy::commands::AdminCommand;
use flightmode_proxy::{PackedClient, Proxy as Shell, StartError, config};
use pyo3::exceptions::{PyOSError, PyRuntimeError, PyValueError};
use pyo3::prelude::*;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tracing_subscriber::filter::LevelFilter;

/// A running proxy. Settings, topology updates, commands and answers are JSON strings.
#[pyclass(frozen)]
struct Proxy {
    shell: RwLock<Option<Shell>>,
}

impl Proxy {
    /// Runs a call without the interpreter's lock. Raises `RuntimeError` if the proxy was stopped.
    fn with_proxy<T: Send>(&self, py: Python<'_>, run: impl FnOnce(&Shell) -> T + Send) -> PyResult<T> {
        py.detach(|| {
            let shell = self.shell.read().unwrap_or_else(PoisonError::into_inner);
            shell.as_ref().map(run)
        })
        .ok_or_else(|| PyRuntimeError::new_err("the proxy was stopped"))
    }

    fn take_proxy(&self) -> Option<Shell> {
        let mut shell = self.shell.write().unwrap_or_else(PoisonError::into_inner);
        shell.take()
    }
}

#[pymethods]
impl Proxy {
    /// Starts the proxy. `sockets` are descriptors that already listen; the proxy takes ownership
    /// of them. Raises `ValueError` for invalid settings, users files or certificates, and
    /// `OSError` if it can't listen.
    #[new]
    #[pyo3(signature = (settings, sockets = Vec::new()))]
    fn new(py: Python<'_>, settings: &str, sockets: Vec<i32>) -> PyResult<Self> {
        let config: config::Config = from_json(settings)?;
        // SAFETY: the caller gives up ownership of the descriptors, as documented above.
        let owned = |fd| unsafe { OwnedFd::from_raw_fd(fd) };
        let sockets = sockets.into_iter().map(owned).collect();
        let shell = py
            .detach(|| Shell::start(&config, sockets))
            .map_err(|wrong| to_python_error(&wrong))?;
        Ok(Self {
            shell: RwLock::new(Some(shell)),
        })
    }

    /// Applies a topology update.
    fn topology(&self, py: Python<'_>, news: &str) -> PyResult<()> {
        let news: config::TopologyUpdate = from_json(news)?;
        self.with_proxy(py, |shell| shell.update_topology(&news))
    }

    /// Applies new settings, also to connected clients. Raises `ValueError` and changes nothing if
    /// they are invalid.
    fn reload(&self, py: Python<'_>, settings: &str) -> PyResult<()> {
        let config: config::Config = from_json(settings)?;
        self.with_proxy(py, |shell| shell.reload(&config))?
            .map_err(|wrong| to_python_error(&wrong))
    }

    /// Carries out a command, and returns its outcome.
    fn command(&self, py: Python<'_>, order: &str) -> PyResult<String> {
        let command: AdminCommand = from_json(order)?;
        self.with_proxy(py, |shell| to_json(&shell.start_command(&command)))?
    }

    /// Returns the statistics. Takes less than a second.
    fn stats(&self, py: Python<'_>) -> PyResult<String> {
        self.with_proxy(py, |shell| to_json(&shell.stats()))?
    }

    /// Tries a new connection to the primary, and returns the result within `within_s`.
    fn probe(&self, py: Python<'_>, login: &str, within_s: f64) -> PyResult<String> {
        let (login, within) = (from_json(login)?, to_duration(within_s)?);
        // It runs outside the lock, so that it does not delay `stop`.
        let probe = self.with_proxy(py, |shell| shell.prepare_probe(login))?;
        to_json(&py.detach(|| probe.run(within)))
    }

    /// Returns the events since the last call. Waits up to `within_s` if there are none.
    fn events(&self, py: Python<'_>, within_s: f64) -> PyResult<String> {
        let within = to_duration(within_s)?;
        self.with_proxy(py, |shell| to_json(&shell.take_events(within)))?
    }

    /// Duplicates the listening sockets, for a takeover.
    fn sockets(&self, py: Python<'_>) -> PyResult<Vec<i32>> {
        let sockets = self.with_proxy(py, Shell::duplicate_sockets)??;
        Ok(sockets.into_iter().map(IntoRawFd::into_raw_fd).collect())
    }

    /// Whether an operator has paused a database, or all of them.
    fn is_paused(&self, py: Python<'_>) -> PyResult<bool> {
        self.with_proxy(py, Shell::is_paused)
    }

    /// Begins a takeover. Collect each client with `parcel`.
    fn give_away(&self, py: Python<'_>) -> PyResult<()> {
        self.with_proxy(py, Shell::begin_takeover)
    }

    /// Whether all clients have been packed. `parcel` may still have some.
    fn is_given_away(&self, py: Python<'_>) -> PyResult<bool> {
        self.with_proxy(py, Shell::is_takeover_done)
    }

    /// Takes the next packed client: its socket and its state.
    fn parcel(&self, py: Python<'_>, within_s: f64) -> PyResult<Option<(i32, Vec<u8>)>> {
        let within = to_duration(within_s)?;
        let parcel = self.with_proxy(py, |shell| shell.next_packed_client(within))?;
        Ok(parcel.map(|parcel| (parcel.socket.into_raw_fd(), parcel.state)))
    }

    /// Serves a client from another process, and takes ownership of its socket. With `stays`, it is
    /// not handed over again. Raises `ValueError` for an invalid state.
    #[pyo3(signature = (socket, state, stays = false))]
    fn adopt(&self, py: Python<'_>, socket: i32, state: Vec<u8>, stays: bool) -> PyResult<()> {
        // SAFETY: the caller gives up ownership of the descriptor, as documented above.
        let socket = unsafe { OwnedFd::from_raw_fd(socket) };
        let parcel = PackedClient { socket, state };
        self.with_proxy(py, |shell| shell.adopt_client(parcel, stays))?
            .map_err(PyValueError::new_err)
    }

    /// Cancels a client's statement, like a cancel request.
    fn cancel(&self, py: Python<'_>, client: u32, secret: &[u8]) -> PyResult<()> {
        self.with_proxy(py, |shell| shell.cancel_statement(client, secret))
    }

    /// Aborts a takeover: keeps the remaining clients, and listens again.
    fn keep(&self, py: Python<'_>, settings: &str) -> PyResult<()> {
        let config: config::Config = from_json(settings)?;
        self.with_proxy(py, |shell| shell.abort_takeover(&config))?
            .map_err(|wrong| to_python_error(&wrong))
    }

    /// Disconnects clients between transactions for up to `grace_s`, and then closes everything.
    /// Topology updates apply until then. It may be called again.
    #[pyo3(signature = (grace_s = 0.0))]
    fn stop(&self, py: Python<'_>, grace_s: f64) -> PyResult<()> {
        let grace = to_duration(grace_s)?;
        py.detach(|| {
            let held = self.shell.read().unwrap_or_else(PoisonError::into_inner);
            if let (Some(shell), false) = (held.as_ref(), grace.is_zero()) {
                shell.begin_drain(grace);
            }
            drop(held);
            drop(self.take_proxy());
        });
        Ok(())
    }
}

fn from_json<T: DeserializeOwned>(text: &str) -> PyResult<T> {
    serde_json::from_str(text).map_err(|wrong| PyValueError::new_err(wrong.to_string()))
}

fn to_duration(seconds: f64) -> PyResult<Duration> {
    Duration::try_from_secs_f64(seconds).map_err(|wrong| PyValueError::new_err(wrong.to_string()))
}

fn to_json(value: &impl Serialize) -> PyResult<String> {
    serde_json::to_string(value).map_err(|wrong| PyRuntimeError::new_err(wrong.to_string()))
}

/// Checks that these settings can be parsed. Raises `ValueError` with the position.
#[pyfunction]
fn check(settings: &str) -> PyResult<()> {
    from_json::<config::Config>(settings).map(drop)
}

/// Checks that a client's state can be adopted. Raises `ValueError` with the reason.
#[pyfunction]
fn check_parcel(state: &[u8]) -> PyResult<()> {
    flightmode_proxy::check_parcel(state).map_err(PyValueError::new_err)
}

/// Logs to standard error, one JSON object on each line, from `level` upwards.
#[pyfunction]
fn log_to_stderr(level: &str) -> PyResult<()> {
    let unknown = |_| PyValueError::new_err(format!("{level} is no log level"));
    let level: LevelFilter = level.parse().map_err(unknown)?;
    // A second call changes nothing: the first one's subscriber stays.
    let _ = tracing_subscriber::fmt()
        .json()
        .flatten_event(true)
        .with_max_level(level)
        .with_writer(std::io::stderr)
        .try_init();
    Ok(())
}

fn to_python_error(wrong: &StartError) -> PyErr {
    let words = wrong.to_string();
    match wrong {
        StartError::Listen { .. } => PyOSError::new_err(words),
        StartError::Users(_) | StartError::Tls(_) => PyValueError::new_err(words),
        StartError::Thread(_) => PyRuntimeError::new_err(words),
    }
}

#[pymodule(name = "_native")]
fn native_module(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add_class::<Proxy>()?;
    module.add_function(wrap_pyfunction!(check, module)?)?;
    module.add_function(wrap_pyfunction!(check_parcel, module)?)?;
    module.add_function(wrap_pyfunction!(log_to_stderr, module)?)
}
