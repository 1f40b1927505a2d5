//! Writes the messages of the tests.

use flightmode_pooler::replay::recording::{Recording, SharedByteCount};
use flightmode_wire::frame::{Peer, split_messages};

pub fn message(tag: u8, body: &[u8]) -> Vec<u8> {
    [&[tag], &(body.len() as u32 + 4).to_be_bytes()[..], body].concat()
}

pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', format!("{sql}\0").as_bytes())
}

pub fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', format!("{name}\0{sql}\0\0\0").as_bytes())
}

pub fn bind(portal: &str, name: &str) -> Vec<u8> {
    message(b'B', format!("{portal}\0{name}\0\0\0\0\0\0\0").as_bytes())
}

pub fn execute(portal: &str) -> Vec<u8> {
    message(b'E', format!("{portal}\0\0\0\0\0").as_bytes())
}

/// Messages without a body, one for each tag.
pub fn bare(tags: &str) -> Vec<u8> {
    tags.bytes().flat_map(|tag| message(tag, b"")).collect()
}

/// A whole group that runs this SQL as the unnamed statement.
pub fn group(sql: &str) -> Vec<u8> {
    [parse("", sql), bind("", ""), execute(""), bare("S")].concat()
}

pub fn row(values: &[&[u8]]) -> Vec<u8> {
    let mut body = (values.len() as u16).to_be_bytes().to_vec();
    for value in values {
        body.extend((value.len() as u32).to_be_bytes());
        body.extend(*value);
    }
    message(b'D', &body)
}

pub fn done(tag: &str) -> Vec<u8> {
    message(b'C', format!("{tag}\0").as_bytes())
}

pub fn ready(status: u8) -> Vec<u8> {
    message(b'Z', &[status])
}

pub fn report(tag: u8, severity: &str, code: &str, words: &str) -> Vec<u8> {
    let body = format!("S{severity}\0V{severity}\0C{code}\0M{words}\0\0");
    message(tag, body.as_bytes())
}

pub fn error(code: &str) -> Vec<u8> {
    report(b'E', "ERROR", code, "no")
}

pub fn tags(talker: Peer, bytes: &[u8]) -> String {
    split_messages(talker, bytes).map(|raw| raw[0] as char).collect()
}

/// A recording with these complete exchanges, and perhaps one in flight.
pub fn recording(over: &[(Vec<u8>, Vec<u8>)], open: Option<(Vec<u8>, Vec<u8>)>) -> Recording {
    let mut recording = Recording::new(SharedByteCount::default());
    for (sent, seen) in over {
        recording.on_sent(sent);
        recording.on_received(seen);
        recording.end_exchange();
    }
    if let Some((sent, seen)) = open {
        recording.on_sent(&sent);
        recording.on_received(&seen);
    }
    recording
}
