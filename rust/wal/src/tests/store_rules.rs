//! Which sender may write, and what the store keeps.

use std::io::ErrorKind;

use super::{QUARTER, SEGMENT, Scratch, build_header, build_piece, write_log};
use crate::message::Start;
use crate::store::{Store, read_logs};

fn list_terms(dir: &Scratch) -> Vec<u64> {
    read_logs(&dir.0).unwrap().iter().map(|log| log.header.term).collect()
}

#[test]
fn a_lower_term_is_refused_after_a_restart_and_displaces_nobody() {
    let dir = Scratch::create();
    write_log(
        &mut Store::new(&dir.0, None),
        &build_header(3, 1, ""),
        Start::Begin(0),
        QUARTER,
    );
    let mut store = Store::new(&dir.0, None);
    assert!(store.open(build_header(2, 1, ""), 0).is_err());
    let writer = write_log(&mut store, &build_header(3, 1, ""), Start::Resume, SEGMENT);
    assert!(store.open(build_header(2, 1, ""), 0).is_err());
    store.append(&writer, build_piece(SEGMENT)).unwrap();
}

#[test]
fn only_the_newest_connection_writes_and_only_without_a_hole() {
    let dir = Scratch::create();
    let (mut store, header) = (Store::new(&dir.0, None), build_header(1, 1, ""));
    let old = write_log(&mut store, &header, Start::Begin(0), QUARTER);
    let new = write_log(&mut store, &header, Start::Resume, QUARTER);
    assert!(store.append(&old, build_piece(QUARTER)).is_err());
    assert!(store.flush(&old).is_err());
    assert!(store.append(&new, build_piece(0)).is_err());
    assert!(store.append(&new, build_piece(2 * QUARTER)).is_err());
    store.append(&new, build_piece(QUARTER)).unwrap();
}

#[test]
fn a_full_store_refuses_until_a_trim_has_made_room() {
    let dir = Scratch::create();
    let (mut store, header) = (Store::new(&dir.0, Some(8 * 104)), build_header(1, 1, ""));
    let writer = write_log(&mut store, &header, Start::Begin(0), 2 * SEGMENT);
    let refused = store.append(&writer, build_piece(2 * SEGMENT)).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::StorageFull);
    assert!(store.open(header.clone(), SEGMENT - 1).is_err());
    let (_, last_piece) = store.open(header, SEGMENT).unwrap();
    assert_eq!(last_piece.map(|last| last.piece), Some(build_piece(7 * QUARTER)));
}

#[test]
fn a_trim_keeps_the_segment_that_is_needed_and_the_last_one() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, None);
    let writer = write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 3 * SEGMENT);
    for (keep_from, begin) in [(2 * SEGMENT - 1, SEGMENT), (9 * SEGMENT, 2 * SEGMENT)] {
        store.trim(&writer, keep_from).unwrap();
        assert_eq!(read_logs(&dir.0).unwrap()[0].begin(), begin);
    }
}

#[test]
fn an_older_log_goes_only_if_it_can_hold_no_lost_commit() {
    let cases = [
        (
            "ordinary failover",
            2,
            "1\t0/100000\tx\n",
            Start::Begin(0),
            SEGMENT,
            false,
        ),
        (
            "the fork is not reached",
            2,
            "1\t0/100000\tx\n",
            Start::Begin(0),
            QUARTER,
            true,
        ),
        (
            "forced failover",
            3,
            "1\t0/100000\tx\n",
            Start::Begin(0),
            3 * SEGMENT,
            true,
        ),
        (
            "forced, with all WAL",
            3,
            "1\t0/200000\tx\n",
            Start::Begin(0),
            3 * SEGMENT,
            false,
        ),
        (
            "forced, then ordinary",
            4,
            "1\t0/100000\tx\n\n3\t0/200000\tx\n",
            Start::Begin(0),
            3 * SEGMENT,
            true,
        ),
        ("the same timeline", 1, "", Start::Begin(0), 2 * SEGMENT, false),
        ("it has not caught up", 1, "", Start::Begin(0), SEGMENT, true),
        ("other WAL", 1, "", Start::Diverge(0), 3 * SEGMENT, true),
    ];
    for (name, timeline, history, start, end, stays) in cases {
        let dir = Scratch::create();
        let mut store = Store::new(&dir.0, None);
        write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 2 * SEGMENT);
        let writer = write_log(&mut store, &build_header(2, timeline, history), start, end);
        store.trim(&writer, 0).unwrap();
        assert_eq!(list_terms(&dir), if stays { vec![1, 2] } else { vec![2] }, "{name}");
    }
}

#[test]
fn a_new_leader_trims_nothing_after_a_forced_fork() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, None);
    write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 4 * SEGMENT);
    let mut full = Store::new(&dir.0, Some(1));
    assert!(full.open(build_header(2, 3, "1\t0/100000\tx\n"), 3 * SEGMENT).is_err());
    assert_eq!(read_logs(&dir.0).unwrap()[0].begin(), 0);
}

#[test]
fn a_new_term_gets_the_last_piece_to_compare_before_anything_is_trimmed() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, None);
    write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 4 * SEGMENT);
    let (_, last_piece) = store.open(build_header(2, 1, ""), 3 * SEGMENT).unwrap();
    assert_eq!(last_piece.unwrap().header_text, build_header(1, 1, ""));
    assert_eq!(read_logs(&dir.0).unwrap()[0].begin(), 0);
}

#[test]
fn a_full_store_drops_a_needless_log() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, Some(8 * 104));
    write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), SEGMENT);
    write_log(&mut store, &build_header(2, 1, ""), Start::Begin(0), SEGMENT);
    store.open(build_header(2, 1, ""), 0).unwrap();
    assert_eq!(list_terms(&dir), [2]);
}

#[test]
fn a_full_store_drops_what_the_newest_log_has_repeated() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, Some(20 * 104));
    write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 3 * SEGMENT);
    write_log(&mut store, &build_header(2, 1, ""), Start::Begin(0), 2 * SEGMENT);
    store.open(build_header(2, 1, ""), 0).unwrap();
    let older = &read_logs(&dir.0).unwrap()[0];
    assert_eq!((older.begin(), older.end()), (SEGMENT, 3 * SEGMENT));
}

#[test]
fn another_cluster_s_log_stays_although_its_timeline_is_an_ancestor() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, None);
    let other = build_header(5, 1, "").replace("\"7\"", "\"8\"");
    write_log(&mut store, &other, Start::Begin(0), SEGMENT);
    let writer = write_log(
        &mut store,
        &build_header(2, 2, "1\t0/100000\tx\n"),
        Start::Begin(0),
        2 * SEGMENT,
    );
    store.trim(&writer, 0).unwrap();
    assert_eq!(list_terms(&dir), [5, 2]);
}

#[test]
fn an_older_log_stays_while_it_has_needed_wal_from_before_the_newest() {
    for header in [build_header(2, 1, ""), build_header(2, 2, "1\t0/300000\tx\n")] {
        for (start, begin) in [(2 * SEGMENT, 0), (4 * SEGMENT, 4 * SEGMENT)] {
            let dir = Scratch::create();
            let mut store = Store::new(&dir.0, None);
            write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 3 * SEGMENT);
            let writer = write_log(&mut store, &header, Start::Begin(start), 5 * SEGMENT);
            store.trim(&writer, 0).unwrap();
            assert_eq!(store.flush(&writer).unwrap().begin, begin);
            assert!(Store::new(&dir.0, Some(1)).open(header.clone(), 0).is_err());
            assert_eq!(read_logs(&dir.0).unwrap()[0].begin(), 0);
            store.trim(&writer, start).unwrap();
            assert_eq!(list_terms(&dir), [2]);
        }
    }
}

#[test]
fn a_log_beyond_a_skipped_number_goes_once_all_of_its_tail_is_known_to_be_cut() {
    let dir = Scratch::create();
    let mut store = Store::new(&dir.0, None);
    write_log(&mut store, &build_header(1, 1, ""), Start::Begin(0), 2 * SEGMENT);
    let header = build_header(2, 3, "1\t0/140000\tx\n");
    let writer = write_log(&mut store, &header, Start::Begin(SEGMENT), 2 * SEGMENT);
    assert_eq!(store.flush(&writer).unwrap().older_logs, 1);
    for (read_until, keep_from, count) in [
        (7 * QUARTER, SEGMENT, 2),
        (2 * SEGMENT, 0, 2),
        (2 * SEGMENT, SEGMENT, 1),
    ] {
        store.note_cut_tail(1, 5 * QUARTER, read_until);
        store.trim(&writer, keep_from).unwrap();
        assert_eq!(list_terms(&dir).len(), count);
    }
}
