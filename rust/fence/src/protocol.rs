//! The fence's protocol: each packet is one JSON object.
//!
//! A request has an `id` and a `cmd`. Its reply has the same `id`, and either `ok` or `error:
//! {code, message}`. A packet with `event` goes to subscribers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::deadline::GrantRefusal;

/// The longest packet. A start request with the postmaster's environment is far shorter.
pub const PACKET_MAX: usize = 64 * 1024;

#[derive(Debug, Deserialize)]
pub struct Request {
    pub id: u64,
    #[serde(flatten)]
    pub command: Command,
}

#[derive(Debug, Deserialize)]
#[serde(tag = "cmd", rename_all = "snake_case")]
pub enum Command {
    Start(Start),
    Extend {
        term: u64,
        deadline_s: f64,
        /// When the deadline began to count. `None` means now.
        counted_s: Option<f64>,
    },
    Lift {
        term: u64,
    },
    SetRole {
        role: Role,
        term: u64,
    },
    Stop {
        mode: StopMode,
    },
    Void,
    Kill,
    Status,
    Subscribe,
    Heartbeat {
        to: Vec<std::net::SocketAddr>,
    },
}

#[derive(Debug, Deserialize)]
pub struct Start {
    pub argv: Vec<String>,
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    pub uid: u32,
    pub gid: u32,
    pub directory: PathBuf,
    pub log: PathBuf,
    pub role: Role,
    pub term: u64,
    /// A primary's deadline. `None` keeps the current permission.
    pub deadline_s: Option<f64>,
    /// As for `extend`.
    pub counted_s: Option<f64>,
}

#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Primary,
    Standby,
}

/// Postgres manual, 19.5 "Shutting Down the Server".
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopMode {
    Smart,
    Fast,
    Immediate,
}

impl StopMode {
    pub fn signal(self) -> libc::c_int {
        match self {
            Self::Smart => libc::SIGTERM,
            Self::Fast => libc::SIGINT,
            Self::Immediate => libc::SIGQUIT,
        }
    }
}

/// Why a request was refused. `code` is stable, for programs.
#[derive(Debug)]
pub struct RequestError {
    pub code: &'static str,
    pub message: String,
}

impl RequestError {
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }
}

impl From<GrantRefusal> for RequestError {
    fn from(refusal: GrantRefusal) -> Self {
        match refusal {
            GrantRefusal::OlderTerm { known } => {
                Self::new("older_term", format!("the fence is already in term {known}"))
            }
            GrantRefusal::NotStopped => Self::new(
                "not_stopped",
                "the last permission has ended, but its PostgreSQL has not stopped yet",
            ),
            GrantRefusal::Past { late_s } => Self::new(
                "past_deadline",
                format!("the deadline passed {late_s:.3} s ago, and no other permission is valid"),
            ),
            GrantRefusal::StoodStill => Self::new(
                "stood_still",
                "this machine may have been frozen since the deadline was computed",
            ),
            GrantRefusal::NotATime => {
                Self::new("bad_request", "the deadline is not a finite number")
            }
        }
    }
}

pub type RequestResult = Result<Value, RequestError>;

/// Parses a packet. The error is the reply to send.
pub fn parse_request(packet: &[u8]) -> Result<Request, Value> {
    serde_json::from_slice(packet).map_err(|error| {
        let id = serde_json::from_slice::<Value>(packet)
            .ok()
            .and_then(|value| value.get("id").cloned())
            .unwrap_or(Value::Null);
        json!({"id": id, "error": {"code": "bad_request", "message": error.to_string()}})
    })
}

pub fn encode_reply(id: u64, answer: RequestResult) -> Value {
    match answer {
        Ok(value) => json!({"id": id, "ok": value}),
        Err(refused) => {
            json!({"id": id, "error": {"code": refused.code, "message": refused.message}})
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read() {
        let request = parse_request(br#"{"id": 7, "cmd": "extend", "term": 3, "deadline_s": 1.5}"#);
        let Ok(Request {
            id: 7,
            command: Command::Extend { term: 3, deadline_s, counted_s: None },
        }) = request
        else {
            panic!("not read: {request:?}");
        };
        assert!((deadline_s - 1.5).abs() < f64::EPSILON);
    }

    #[test]
    fn what_is_no_request_is_answered_with_its_id() {
        let reply = parse_request(br#"{"id": 7, "cmd": "explode"}"#).unwrap_err();
        assert_eq!(reply["id"], 7);
        assert_eq!(reply["error"]["code"], "bad_request");
    }

    #[test]
    fn garbage_is_answered_too() {
        assert_eq!(parse_request(b"\xff").unwrap_err()["error"]["code"], "bad_request");
    }

    #[test]
    fn heartbeats_go_to_numeric_addresses_only() {
        assert!(
            parse_request(br#"{"id":1,"cmd":"heartbeat","to":["10.0.0.2:8009","[::1]:1"]}"#)
                .is_ok()
        );
        assert!(parse_request(br#"{"id":1,"cmd":"heartbeat","to":["fra.example:8009"]}"#).is_err());
    }
}
