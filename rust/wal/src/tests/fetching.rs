//! What a fetch makes of several logs.

use std::fs;

use super::{build_header, Scratch, QUARTER, SEGMENT};
use crate::cipher::LogSecret;
use crate::fetch::{fetch_log, FetchOptions, Source};
use crate::message::Start;
use crate::store::Store;
use crate::Lsn;

fn build_wal(end: Lsn, variant: u8) -> Vec<u8> {
    (0..end).map(|at| (at % 251) as u8 ^ variant).collect()
}

fn write_sealed_log(dir: &Scratch, term: u64, wal: &[u8], piece_bytes: u64) {
    let (mut store, header) = (Store::new(&dir.0, None), build_header(term, 1, ""));
    let mut sealer = LogSecret::derive(b"secret", header.as_bytes()).create_sealer().unwrap();
    let (writer, _) = store.open(header, 0).unwrap();
    store.start(&writer, Start::Begin(0)).unwrap();
    for (at, part) in (0..)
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
        fs::write(dir.0.join("secret"), "secret").unwrap();
        write_sealed_log(&dir, 1, &older, QUARTER);
        write_sealed_log(&dir, 2, newest, QUARTER / 2);
        let options = FetchOptions {
            source: Source::Directory(dir.0.clone()),
            secret_files: vec![dir.0.join("secret")],
            log: None,
            from: 0,
            into: dir.0.join("fetched"),
        };
        let told = fetch_log(&options).await.unwrap();
        assert_eq!((&told["term"], &told["end"]), (&term.into(), &wanted.len().into()));
        assert!(told["problem"].is_null());
        for (number, part) in wanted.chunks(SEGMENT as usize).enumerate() {
            let file = fs::read(options.into.join(format!("00000001{number:016X}"))).unwrap();
            assert!(file.len() as u64 == SEGMENT && file.starts_with(part));
        }
    }
}
