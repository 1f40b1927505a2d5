//! Tests that a statement never runs if its client has left while it was held. The client may have
//! sent it again elsewhere.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

use flightmode_proxy::stats::PoolStats;
use flightmode_wire::client::FromClient;

use crate::{Bench, PATIENCE, opening};

/// Waits until `holds` is true, or fails the test.
pub fn until(what: &str, holds: impl Fn() -> bool) {
    let late = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < late, "{what}");
        std::thread::yield_now();
    }
}

pub fn held(stage: &Bench) -> usize {
    let pools = stage.proxy.stats().pools;
    pools.iter().map(|pool| pool.clients_waiting).sum()
}

pub fn say(client: &mut TcpStream, sql: &str) {
    let mut said = Vec::new();
    FromClient::Query(sql.as_bytes()).write(&mut said);
    client.write_all(&said).expect("it is read");
}

/// Sends a query, and reads the whole answer. Closing a socket with unread data would reset it.
pub fn ask(client: &mut TcpStream, sql: &str) {
    say(client, sql);
    let (mut told, mut space) = (Vec::new(), [0; 4096]);
    while !told.ends_with(b"SELECT 1\0Z\0\0\0\x05I") {
        let length = client.read(&mut space).expect("it is answered");
        assert!(length > 0, "it is closed");
        told.extend_from_slice(&space[..length]);
    }
}

#[test]
fn what_nobody_waits_for_any_more_is_not_carried_out() {
    let mut stage = Bench::new();
    crate::is_well(&stage, 0);
    for length in [10, 200_000] {
        let mut client = stage.connect();
        client.write_all(&opening()).expect("it is read");
        ask(&mut client, "select 1");
        let nobody = format!(r#"{{"term":{0},"revision":99,"primary":null}}"#, stage.term);
        let nobody = serde_json::from_str(&nobody).expect("news");
        stage.proxy.update_topology(&nobody);
        say(&mut client, &format!("insert {}", "x".repeat(length)));
        until("it waits", || held(&stage) == 1);
        drop(client);
        stage.elect();
        until("nothing is left of it", || {
            let seen = stage.proxy.stats();
            let works = |pool: &PoolStats| pool.servers_active > 0;
            seen.clients == 0 && !seen.pools.iter().any(works)
        });
    }
    for sham in &stage.shams {
        let texts = sham.texts.lock().expect("nobody fails with it");
        let carried_out = texts.iter().find(|(_, text)| text.starts_with("insert"));
        assert_eq!(carried_out.map(|(_, text)| text.len()), None);
    }
}
