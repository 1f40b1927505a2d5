//! Tests that the statistics count a client that has waited through a failover.

use std::io::Write;

use crate::given_up::{ask, held, say, until};
use crate::{Bench, opening};

/// A primary whose agent died with it is never announced as gone: the next update names its
/// successor.
#[test]
fn a_wait_is_a_hold_even_if_no_update_said_that_the_primary_was_gone() {
    let mut stage = Bench::new();
    let mut client = stage.connect();
    client.write_all(&opening()).expect("it is read");
    ask(&mut client, "select 1");
    let before = stage.proxy.stats().holds.resumed;
    stage.term += 1;
    let news = r#"{"term":2,"revision":2,"primary":"mute"}"#;
    let news = serde_json::from_str(news).expect("news");
    stage.proxy.update_topology(&news);
    until("each shard knows", || stage.proxy.stats().topology.term == 2);
    say(&mut client, "select 2");
    until("it waits", || held(&stage) == 1);
    stage.elect();
    until("it is served", || held(&stage) == 0);
    assert_eq!(stage.proxy.stats().holds.resumed, before + 1);
}
