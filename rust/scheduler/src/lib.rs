//! The scheduler's rules, as a library for the program and its simulator.  `main.rs` has the overview.

#![forbid(unsafe_code)]

pub mod rules;
