//! Tests of the pure parts of replay.

mod changed_rows;
mod commit;
mod generated_uuids;
mod obstacles;
mod recording;
mod routines;
mod script;
mod steps;
mod wire;
