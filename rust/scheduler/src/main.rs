//! A proxy between HAProxy and one machine's application, which protects the application from overload.
//!
//! It learns how much the application can do at once, shares that fairly among pages and clients, and prefers the
//! requests that can still be answered in time.  It has no configuration.  Each module uses only those before it:
//!
//! - `rules` (in the library): which request starts when, without I/O
//! - `queue`: lets a request wait for the rules' verdict
//! - `early_answer`: saves an answer that comes before the end of an upload
//! - `connections`: opens connections to the application, and reuses some
//! - `exchange`: passes one request to the application, and its response back
//! - `worker`: takes HAProxy's connections and the controller's commands
//! - `supervisor`: holds the socket, and replaces a worker that has died or hangs
//!
//! `flightmode/parts/entry/haproxy/rules/scheduler_routes.py` is HAProxy's side.

#![forbid(unsafe_code)]

mod connections;
mod early_answer;
mod exchange;
mod queue;
mod supervisor;
mod worker;

use std::io;
use std::path::Path;
use std::process::ExitCode;

const USAGE: &str = "flightmode-scheduler: protects a web application from overload.

usage: flightmode-scheduler RUN_DIR";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let outcome = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["--help"] => {
            println!("{USAGE}");
            Ok(())
        }
        [run_dir] => run(supervisor::supervise(Path::new(run_dir))),
        [run_dir, supervisor::WORKER_OPTION] => run(worker::serve(Path::new(run_dir))),
        _ => {
            eprintln!("{USAGE}");
            return ExitCode::from(2);
        }
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("flightmode-scheduler: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, work)
}
