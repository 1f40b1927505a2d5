//! Tests of the pure parts of replay.

mod commit;
mod generated;
mod routines;
mod script;
mod steps;
mod tape;
mod wire;
