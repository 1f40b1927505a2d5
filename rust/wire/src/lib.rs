//! Parses and writes the messages of Postgres' protocol, versions 3.0 and 3.2.
//!
//! This crate uses no sockets, clock or randomness: bytes, lengths and nonces are arguments.
//! Invalid input is an error value, never a panic.
//!
//! # Layout
//!
//! - [`frame`]: message boundaries, with a hard limit for each type; copies nothing
//! - [`startup`]: the packets before the first typed message: TLS, GSS, cancel, parameters
//! - [`handshake`]: the allowed order of those packets, and the answer to each
//! - [`client`]: clients' messages
//! - [`server`]: servers' messages
//! - [`error_fields`]: the fields of errors and notices
//! - [`row`]: the values and descriptions of a result
//! - [`round`]: recognises the most common requests and answers as a whole
//! - [`scram`]: both sides of SCRAM-SHA-256 and -PLUS, from passwords or from keys
//!
//! Source: Postgres manual, "Frontend/Backend Protocol". Strings stay bytes, because the client
//! chooses their encoding.

#![forbid(unsafe_code)]
#![deny(missing_docs)]

mod cursor;

pub mod client;
pub mod error_fields;
pub mod frame;
pub mod handshake;
pub mod round;
pub mod row;
pub mod scram;
pub mod server;
pub mod startup;

pub use cursor::Malformed;
pub use frame::{ConnectionStage, Frame, FrameError, FrameRules, Peer};
