//! The relay's decisions, without I/O.  `main.rs` describes the program.

#![forbid(unsafe_code)]

pub mod rules;
