//! Tests of framing: the limits of each type, and streams that are cut anywhere.

use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{ConnectionStage, Frame, FrameError, FrameRules, Peer};
use proptest::prelude::*;

fn session(talker: Peer) -> FrameRules {
    FrameRules::new(talker, ConnectionStage::Session)
}

fn header(tag: u8, len: u32) -> Vec<u8> {
    [&[tag][..], &len.to_be_bytes()].concat()
}

/// The frames of a stream that arrives in `pieces`.
fn frames(pieces: &[&[u8]]) -> Result<Vec<Frame>, FrameError> {
    let rules = session(Peer::Client);
    let (mut buffer, mut found) = (Vec::new(), Vec::new());
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(frame) = rules.peek_header(&buffer)?.filter(|frame| frame.len <= buffer.len()) {
            found.push(frame);
            buffer.drain(..frame.len);
        }
    }
    Ok(found)
}

#[test]
fn a_header_in_pieces_is_waited_for() {
    let rules = session(Peer::Client);
    for cut in 0..5 {
        assert_eq!(rules.peek_header(&header(b'S', 4)[..cut]), Ok(None));
    }
    assert_eq!(
        rules.peek_header(&header(b'S', 4)),
        Ok(Some(Frame { tag: b'S', len: 5 }))
    );
}

#[test]
fn pitfall_34_nothing_but_a_short_password_may_come_before_the_login() {
    let rules = FrameRules::new(Peer::Client, ConnectionStage::Login);
    for tag in 0..=u8::MAX {
        let seen = rules.peek_header(&[tag]);
        assert_eq!(seen.is_ok(), tag == b'p', "{tag}");
    }
    assert!(rules.peek_header(&header(b'p', 8_196)).is_ok());
    assert!(matches!(
        rules.peek_header(&header(b'p', 8_197)),
        Err(FrameError::Length { .. })
    ));
}

#[test]
fn pitfall_34_a_password_is_refused_after_the_login() {
    let seen = session(Peer::Client).peek_header(&header(b'p', 20));
    assert_eq!(seen, Err(FrameError::Unexpected { tag: b'p' }));
}

#[test]
fn pitfall_47_a_length_is_checked_by_type_before_its_body_is_waited_for() {
    let client = session(Peer::Client);
    for len in [0, 3, u32::MAX, 0x8000_0000, 0x4000_0003] {
        assert!(client.peek_header(&header(b'Q', len)).is_err(), "{len}");
    }
    assert!(client.peek_header(&header(b'S', 5)).is_err());
    assert!(client.peek_header(&header(b'D', 10_001)).is_err());
    assert!(client.peek_header(&header(b'd', 0x3fff_ffff)).is_ok());
    let server = session(Peer::Server);
    assert!(server.peek_header(&header(b'Z', 6)).is_err());
    assert!(server.peek_header(&header(b'Z', 4)).is_err());
    assert!(server.peek_header(&header(b'C', 40_000)).is_err());
    assert!(server.peek_header(&header(b'D', 40_000)).is_ok());
}

#[test]
fn pitfall_47_what_a_server_says_that_has_to_be_whole_has_an_end() {
    let server = session(Peer::Server);
    for tag in *b"ET" {
        assert!(server.peek_header(&header(tag, 1 << 20)).is_ok());
        assert!(server.peek_header(&header(tag, (1 << 20) + 5)).is_err());
    }
    assert!(server.peek_header(&header(b'A', 8_100)).is_ok());
    assert!(server.peek_header(&header(b'A', 40_000)).is_err());
    for in_parts in *b"DdVN" {
        assert!(server.peek_header(&header(in_parts, 0x3000_0000)).is_ok());
    }
}

#[test]
fn a_limit_of_ours_can_only_lower_that_of_postgres() {
    let low = FrameRules {
        longest: 100,
        ..session(Peer::Client)
    };
    assert!(low.peek_header(&header(b'Q', 104)).is_ok());
    assert!(low.peek_header(&header(b'Q', 105)).is_err());
    let high = FrameRules {
        longest: usize::MAX,
        ..low
    };
    assert!(high.peek_header(&header(b'Q', 0x7fff_ffff)).is_err());
}

#[test]
fn pitfall_38_a_server_can_say_nothing_but_its_own_messages() {
    let rules = session(Peer::Server);
    let known = b"123nIscZCStGHWTDdVENA";
    for tag in 0..=u8::MAX {
        assert_eq!(rules.peek_header(&[tag]).is_ok(), known.contains(&tag), "{tag}");
    }
}

fn any_message() -> impl Strategy<Value = Vec<u8>> {
    let body = proptest::collection::vec(1..=u8::MAX, 0..80);
    (0..6, body).prop_map(|(kind, body)| {
        let mut out = Vec::new();
        match kind {
            0 => FromClient::Query(&body),
            1 => FromClient::CopyData(&body),
            2 => FromClient::CopyFail(&body),
            3 => FromClient::Sync,
            4 => FromClient::Execute {
                portal: &body,
                max_rows: 3,
            },
            _ => FromClient::Flush,
        }
        .write(&mut out);
        out
    })
}

proptest! {
    #[test]
    fn a_stream_has_the_same_frames_wherever_it_is_cut(
        messages in proptest::collection::vec(any_message(), 1..12),
        cuts in proptest::collection::vec(0.0..1.0f64, 0..8),
    ) {
        let stream = messages.concat();
        let mut at: Vec<usize> =
            cuts.iter().map(|cut| (cut * stream.len() as f64) as usize).collect();
        at.extend([0, stream.len()]);
        at.sort_unstable();
        let pieces: Vec<&[u8]> = at.windows(2).map(|pair| &stream[pair[0]..pair[1]]).collect();
        let found = frames(&pieces).unwrap();
        let expected: Vec<usize> = messages.iter().map(Vec::len).collect();
        let lengths: Vec<usize> = found.iter().map(|frame| frame.len).collect();
        prop_assert_eq!(lengths, expected);
    }

    #[test]
    fn any_bytes_are_frames_or_the_one_error(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let at_once = frames(&[&bytes]);
        let singly: Vec<&[u8]> = bytes.chunks(1).collect();
        prop_assert_eq!(at_once.is_err(), frames(&singly).is_err());
    }
}
