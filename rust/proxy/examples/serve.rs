//! Runs the proxy without its Python launcher.
//!
//! It reads its settings from a file, and then lines of JSON from standard input: topology updates,
//! `{"config": …}` and `{"command": …}`. It exits at the end of its input, or on SHUTDOWN.

use std::io::BufRead;
use std::sync::Arc;
use std::time::Duration;

use flightmode_proxy::Proxy;
use flightmode_proxy::commands::AdminCommand;
use flightmode_proxy::config::{Config, TopologyUpdate};
use flightmode_proxy::events::ProxyEvent;
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    Config { config: Box<Config> },
    Command(AdminCommand),
    News(TopologyUpdate),
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = std::env::args().nth(1).ok_or("usage: serve CONFIG.json < NEWS")?;
    if path == "--version" {
        println!("Flightmode {}", env!("CARGO_PKG_VERSION"));
        return Ok(());
    }
    let proxy = Arc::new(Proxy::start(&read(&path)?, Vec::new())?);
    let (watched, from) = (Arc::clone(&proxy), path.clone());
    std::thread::spawn(move || watch(&watched, &from));
    for line in std::io::stdin().lock().lines() {
        let line = line?;
        match serde_json::from_str(&line) {
            Ok(Line::News(news)) => proxy.update_topology(&news),
            Ok(Line::Command(command)) => println!("{:?}", proxy.start_command(&command)),
            Ok(Line::Config { config }) => {
                match proxy.reload(&config) {
                    // Each shard answers only after it has applied the settings.
                    Ok(()) => println!("reloaded, for {} clients", proxy.stats().clients),
                    Err(wrong) => println!("not reloaded: {wrong}"),
                }
            }
            Err(wrong) if line.contains("\"config\"") => println!("not reloaded: {wrong}"),
            Err(wrong) => eprintln!("no news: {wrong}"),
        }
    }
    Ok(())
}

fn read(path: &str) -> Result<Config, Box<dyn std::error::Error>> {
    Ok(serde_json::from_str(&std::fs::read_to_string(path)?)?)
}

/// Prints events, and carries out the console commands that need the launcher.
fn watch(proxy: &Proxy, path: &str) {
    loop {
        for happened in proxy.take_events(Duration::from_secs(60)) {
            println!("{}", serde_json::json!(happened));
            match happened {
                ProxyEvent::ReloadAsked { .. } => {
                    let done = read(path).and_then(|config| Ok(proxy.reload(&config)?));
                    if let Err(wrong) = done {
                        eprintln!("not reloaded: {wrong}");
                    }
                }
                ProxyEvent::StopAsked { .. } => std::process::exit(0),
                _ => (),
            }
        }
    }
}
