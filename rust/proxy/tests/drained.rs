//! Tests that a drained proxy refuses new clients with an error, if it can't close the port.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use flightmode_proxy::commands::AdminCommand;
use flightmode_proxy::{Proxy, config};
use flightmode_wire::startup::{StartupMessage, StartupPacket, V3_0};

const PATIENCE: Duration = Duration::from_secs(10);
const DRAIN: AdminCommand = AdminCommand::Drain { within_s: 0.0 };

fn proxy_at(port: u16, passed: Vec<OwnedFd>) -> Proxy {
    let text = format!(
        r#"{{"listen":[{{"host":"127.0.0.1","port":{port}}}],"nodes":{{}},"shards":2,
           "auth":{{"rules":[{{"type":"host","method":"trust"}}]}}}}"#
    );
    let config: config::Config = serde_json::from_str(&text).expect("settings");
    Proxy::start(&config, passed).expect("it starts")
}

/// A port that stays open whatever the proxy does, like a socket that systemd holds.
fn held() -> (TcpListener, u16, Vec<OwnedFd>) {
    let held = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = held.local_addr().expect("its address").port();
    let passed = held.try_clone().expect("a copy").into();
    (held, port, vec![passed])
}

fn log_in(port: u16) -> TcpStream {
    let mut visitor = TcpStream::connect(("127.0.0.1", port)).expect("the port is open");
    visitor.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let mut said = Vec::new();
    StartupPacket::Startup(StartupMessage {
        version: V3_0,
        parameters: vec![(b"user", b"ada"), (b"database", b"db")],
    })
    .write(&mut said);
    visitor.write_all(&said).expect("it is sent");
    visitor
}

fn assert_is_sent_away(mut visitor: TcpStream) {
    let mut told = Vec::new();
    visitor.read_to_end(&mut told).expect("it is told something");
    let told = String::from_utf8_lossy(&told);
    assert!(told.contains("57P03") && told.contains("shutting down"), "{told}");
}

#[test]
fn who_comes_by_a_port_that_somebody_else_holds_is_told_that_the_proxy_drains() {
    let (held, port, passed) = held();
    let proxy = proxy_at(port, passed);
    assert_eq!(proxy.start_command(&DRAIN).wrong, None);
    for _ in 0..4 {
        assert_is_sent_away(log_in(port));
    }
    let next = proxy.duplicate_sockets().expect("copies");
    let words = "for the one that takes over: once, although each shard has it";
    assert_eq!(next.len(), 1, "{words}");
    drop(next);
    proxy.begin_drain(PATIENCE);
    let _waits = log_in(port);
    let until = Instant::now() + PATIENCE;
    while held.accept().is_err() {
        assert!(Instant::now() < until, "it waits for no other process");
    }
}

#[test]
fn a_drained_proxy_closes_a_port_of_its_own() {
    let (held, port, passed) = held();
    drop((held, passed));
    let proxy = proxy_at(port, Vec::new());
    assert_eq!(proxy.start_command(&DRAIN).wrong, None);
    let until = Instant::now() + PATIENCE;
    loop {
        match TcpStream::connect(("127.0.0.1", port)).map_err(|wrong| wrong.kind()) {
            Err(ErrorKind::ConnectionRefused) => break,
            // The kernel resets the connections that were queued when the socket closed.
            Ok(_) | Err(ErrorKind::ConnectionReset) => {
                assert!(Instant::now() < until, "it goes on listening");
            }
            Err(other) => panic!("the port is neither open nor closed: {other}"),
        }
    }
    assert!(proxy.duplicate_sockets().expect("copies").is_empty());
}
