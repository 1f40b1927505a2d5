//! What a fetch makes of several logs.

use std::fs;

use super::{QUARTER, SEGMENT, Scratch, build_header};
use crate::Lsn;
use crate::cipher::LogSecret;
use crate::fetch::{FetchOptions, Source, fetch_log};
use crate::message::Start;
use crate::store::Store;
use crate::tail::{TailOptions, check_tail};

fn build_wal(end: Lsn, variant: u8) -> Vec<u8> {
    (0..end).map(|at| (at % 251) as u8 ^ variant).collect()
}

fn build_options(dir: &Scratch) -> FetchOptions {
    fs::write(dir.0.join("secret"), "secret").unwrap();
    FetchOptions {
        source: Source::Directory(dir.0.clone()),
        secret_files: vec![dir.0.join("secret")],
        log: None,
        from: 0,
        into: dir.0.join("fetched"),
    }
}

fn write_sealed_log(dir: &Scratch, header: String, begin: Lsn, wal: &[u8], piece_bytes: u64) {
    let mut store = Store::new(&dir.0, None);
    let mut sealer = LogSecret::derive(b"secret", header.as_bytes()).create_sealer().unwrap();
    let (writer, _) = store.open(header, 0).unwrap();
    store.start(&writer, Start::Begin(begin)).unwrap();
    for (at, part) in (begin..)
        .step_by(piece_bytes as usize)
        .zip(wal.chunks(piece_bytes as usize))
    {
        store.append(&writer, sealer.seal(at, part)).unwrap();
    }
}

#[tokio::test]
async fn a_term_that_catches_up_hides_no_wal_and_is_spliced_with_no_other() {
    let older = build_wal(SEGMENT + QUARTER, 0);
    let other = build_wal(QUARTER + 100, 1);
    let cases: [(&[u8], u64, &[u8]); 4] = [
        (&[], 1, &older),
        (&older[..other.len()], 2, &older),
        (&older[..SEGMENT as usize], 2, &older),
        (&other, 2, &other),
    ];
    for (newest, term, wanted) in cases {
        let dir = Scratch::create();
        write_sealed_log(&dir, build_header(1, 1, ""), 0, &older, QUARTER);
        write_sealed_log(&dir, build_header(2, 1, ""), 0, newest, QUARTER / 2);
        let options = build_options(&dir);
        let told = fetch_log(&options).await.unwrap();
        assert_eq!((&told["term"], &told["end"]), (&term.into(), &wanted.len().into()));
        assert!(told["problem"].is_null());
        for (number, part) in wanted.chunks(SEGMENT as usize).enumerate() {
            let file = fs::read(options.into.join(format!("00000001{number:016X}"))).unwrap();
            assert!(file.len() as u64 == SEGMENT && file.starts_with(part));
        }
    }
}

#[tokio::test]
async fn an_older_log_gives_the_earlier_wal_only_if_the_newest_continues_it() {
    let cases = [
        (1, "", 0, 0),
        (2, "1\t0/100100\tx\n", 0, 0),
        (2, "1\t0/100\tx\n", 0, SEGMENT),
        (1, "", 1, SEGMENT),
    ];
    for (timeline, history, variant, begin) in cases {
        let (dir, size) = (Scratch::create(), SEGMENT as usize);
        let (older, newest) = (build_wal(SEGMENT + QUARTER, 0), build_wal(2 * SEGMENT, variant));
        write_sealed_log(&dir, build_header(1, 1, ""), 0, &older, QUARTER);
        write_sealed_log(
            &dir,
            build_header(2, timeline, history),
            SEGMENT,
            &newest[size..],
            QUARTER,
        );
        let options = build_options(&dir);
        assert_eq!(fetch_log(&options).await.unwrap()["begin"], begin);
        let first = fs::read(options.into.join("000000010000000000000000")).ok();
        assert_eq!(first.as_deref(), (begin == 0).then_some(&older[..size]));
    }
}

#[tokio::test]
async fn a_tail_has_a_record_exactly_if_its_last_byte_is_there() {
    // The log's begin, the fork, where the length stands, and the room for a record up to the log's end.
    let cases = [
        (0, SEGMENT - 8, SEGMENT - 8, 8 + 8152 + 8168),
        (SEGMENT, SEGMENT + 8192, SEGMENT + 8192 + 24, 8168),
        (SEGMENT, SEGMENT - 8, SEGMENT + 16, 8152 + 8168_u32),
    ];
    for (begin, fork, length_at, room) in cases {
        for (length, secret, wanted) in [
            (room, "secret", true),
            (room + 1, "secret", false),
            (room + 1, "other", true),
        ] {
            let (dir, mut wal) = (Scratch::create(), vec![0; SEGMENT as usize + 2 * 8192]);
            wal[length_at as usize..][..4].copy_from_slice(&length.to_le_bytes());
            write_sealed_log(&dir, build_header(1, 1, ""), begin, &wal[begin as usize..], 8192);
            let FetchOptions {
                source, secret_files, ..
            } = build_options(&dir);
            fs::write(&secret_files[0], secret).unwrap();
            let options = TailOptions {
                source,
                secret_files,
                log: 1,
                fork,
            };
            assert_eq!(check_tail(&options).await.unwrap()["may_have_record"], wanted);
        }
    }
}
