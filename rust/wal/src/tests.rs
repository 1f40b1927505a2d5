//! The tests that need no Postgres, and what they share. `test_wal_program.py` has the others.

mod fetching;
mod formats;
mod power_cut;
mod store_rules;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::Lsn;
use crate::header::{FORMAT, Header};
use crate::log::Log;
use crate::message::Start;
use crate::piece::Piece;
use crate::store::{Store, Writer};

const SEGMENT: u64 = 1 << 20;
const QUARTER: u64 = SEGMENT / 4;

/// A directory that is removed with this value.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> Self {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!(
            "fm-wal-{}-{}",
            std::process::id(),
            COUNT.fetch_add(1, Ordering::Relaxed)
        );
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir(&path).unwrap();
        Self(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).unwrap();
    }
}

fn build_header(term: u64, timeline: u32, history: &str) -> String {
    let header = Header {
        format: FORMAT,
        system_identifier: "7".into(),
        term,
        timeline,
        segment_bytes: SEGMENT,
        history: history.into(),
    };
    serde_json::to_string(&header).unwrap()
}

/// A quarter of a segment. The store can't tell it from a sealed one.
fn build_piece(start: Lsn) -> Piece {
    Piece {
        start,
        length: QUARTER as u32,
        salt: [1; 16],
        sealed: start.to_be_bytes().repeat(8),
    }
}

/// Writes and flushes a new log.
fn write_log(store: &mut Store, header: &str, start: Start, end: Lsn) -> Writer {
    let (writer, _) = store.open(header.into(), 0).unwrap();
    store.start(&writer, start).unwrap();
    for at in (store.flush(&writer).unwrap().end..end).step_by(QUARTER as usize) {
        store.append(&writer, build_piece(at)).unwrap();
    }
    store.flush(&writer).unwrap();
    writer
}

/// Checks that every piece of the log can be read.
fn check_pieces(log: &Log) {
    let mut pieces = log.read_pieces(0);
    for at in (log.begin()..log.end()).step_by(QUARTER as usize) {
        assert_eq!(pieces.read_piece().unwrap(), Some(build_piece(at)));
    }
    assert_eq!(pieces.read_piece().unwrap(), None);
}
