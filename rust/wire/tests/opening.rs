//! Tests of the packets before the login: their order, versions and options.

use flightmode_wire::handshake::{EncryptionOffer, Handshake, HandshakeError, HandshakeStep};
use flightmode_wire::startup::{CancelKey, StartupError, StartupMessage, StartupPacket, V3_0, V3_2};
use proptest::prelude::*;

const OFFER: EncryptionOffer = EncryptionOffer {
    tls: true,
    tls_only: false,
};

fn startup(version: u32, parameters: &[(&'static str, &'static str)]) -> StartupMessage<'static> {
    let bytes = |(name, value): &(&'static str, &'static str)| (name.as_bytes(), value.as_bytes());
    StartupMessage {
        version,
        parameters: parameters.iter().map(bytes).collect(),
    }
}

fn packet(opening: &StartupPacket) -> Vec<u8> {
    let mut out = Vec::new();
    opening.write(&mut out);
    out
}

#[test]
fn packets_are_read_as_they_were_written_and_waited_for_in_pieces() {
    for opening in [
        StartupPacket::Ssl,
        StartupPacket::Gss,
        StartupPacket::Cancel(CancelKey::new(5, &[1; 4]).unwrap()),
        StartupPacket::Cancel(CancelKey::new(5, &[1; 256]).unwrap()),
        StartupPacket::Startup(startup(V3_0, &[("user", "ada"), ("database", "shop")])),
    ] {
        let bytes = packet(&opening);
        for cut in 0..bytes.len() {
            assert_eq!(StartupPacket::read(&bytes[..cut]), Ok(None));
        }
        assert_eq!(StartupPacket::read(&bytes), Ok(Some((opening, bytes.len()))));
    }
}

#[test]
fn pitfall_34_a_start_up_packet_has_at_most_10_000_bytes() {
    for length in [0u32, 7, 10_001, 0x8000_0000, u32::MAX] {
        assert_eq!(
            StartupPacket::read(&length.to_be_bytes()),
            Err(StartupError::Length(length))
        );
    }
    assert_eq!(StartupPacket::read(&10_000u32.to_be_bytes()), Ok(None));
    assert!(StartupPacket::read(b"GET / HTTP/1.1").is_err());
}

#[test]
fn pitfall_34_a_packet_that_does_not_end_where_it_says_is_refused() {
    let whole = packet(&StartupPacket::Startup(startup(V3_0, &[("user", "ada")])));
    let mut longer = whole.clone();
    longer.push(0);
    longer[3] += 1;
    assert!(matches!(StartupPacket::read(&longer), Err(StartupError::Malformed(_))));
    let mut shorter = whole[..whole.len() - 1].to_vec();
    shorter[3] -= 1;
    assert!(matches!(StartupPacket::read(&shorter), Err(StartupError::Malformed(_))));
}

#[test]
fn a_client_without_a_name_or_with_an_old_protocol_is_refused() {
    let nobody = packet(&StartupPacket::Startup(startup(V3_0, &[("database", "shop")])));
    assert_eq!(StartupPacket::read(&nobody), Err(StartupError::NoUser));
    let old = packet(&StartupPacket::Startup(startup(2 << 16, &[("user", "ada")])));
    let refused = StartupPacket::read(&old).unwrap_err();
    assert_eq!(refused.to_string(), "unsupported frontend protocol 2.0");
}

#[test]
fn the_database_is_the_users_name_unless_said_and_the_last_word_counts() {
    assert_eq!(startup(V3_0, &[("user", "ada")]).database(), b"ada");
    let twice = startup(V3_0, &[("user", "ada"), ("database", "a"), ("database", "b")]);
    assert_eq!(twice.database(), b"b");
}

#[test]
fn pitfall_28_an_unknown_minor_version_or_option_is_negotiated_once() {
    let grease = startup(V3_0 + 9999, &[("user", "a"), ("_pq_.test_protocol_negotiation", "")]);
    let outcome = grease.negotiate_version();
    assert_eq!((outcome.version, outcome.must_answer), (V3_2, true));
    assert_eq!(outcome.unknown, [b"_pq_.test_protocol_negotiation"]);
    let known = startup(V3_2, &[("user", "a")]).negotiate_version();
    assert_eq!((known.must_answer, known.secret_len()), (false, 32));
    let option = startup(V3_0, &[("user", "a"), ("_pq_.x", "1")]).negotiate_version();
    assert_eq!((option.version, option.must_answer), (V3_0, true));
}

#[test]
fn pitfall_26_clients_of_protocol_3_0_get_a_secret_of_4_bytes() {
    assert_eq!(startup(V3_0, &[("user", "a")]).negotiate_version().secret_len(), 4);
}

#[test]
fn pitfall_29_encryption_is_asked_for_once_of_each_kind() {
    let mut greeting = Handshake::new(EncryptionOffer { tls: false, ..OFFER });
    assert_eq!(greeting.on_packet(StartupPacket::Gss, 0), Ok(HandshakeStep::Refuse));
    assert_eq!(greeting.on_packet(StartupPacket::Ssl, 0), Ok(HandshakeStep::Refuse));
    assert_eq!(
        greeting.on_packet(StartupPacket::Gss, 0),
        Err(HandshakeError::AskedAgain)
    );
    assert_eq!(
        greeting.on_packet(StartupPacket::Ssl, 0),
        Err(HandshakeError::AskedAgain)
    );
}

#[test]
fn pitfall_29_nothing_is_asked_for_inside_tls() {
    let mut greeting = Handshake::new(OFFER);
    assert_eq!(greeting.on_packet(StartupPacket::Ssl, 0), Ok(HandshakeStep::AcceptTls));
    greeting.on_tls_done();
    assert_eq!(
        greeting.on_packet(StartupPacket::Gss, 0),
        Err(HandshakeError::AskedAgain)
    );
}

#[test]
fn pitfall_30_no_byte_may_lie_between_the_request_and_the_handshake() {
    for opening in [StartupPacket::Ssl, StartupPacket::Gss] {
        let mut greeting = Handshake::new(OFFER);
        assert_eq!(greeting.on_packet(opening, 1), Err(HandshakeError::BytesBeforeTls));
    }
}

#[test]
fn pitfall_31_direct_tls_needs_its_protocol_name() {
    let mut greeting = Handshake::new(OFFER);
    assert_eq!(greeting.is_direct_tls(0x16), Ok(true));
    assert_eq!(greeting.is_direct_tls(0x00), Ok(false));
    assert_eq!(greeting.on_direct_tls_done(None), Err(HandshakeError::NoAlpn));
    assert_eq!(greeting.on_direct_tls_done(Some(b"h2")), Err(HandshakeError::NoAlpn));
    assert_eq!(greeting.is_direct_tls(0x16), Ok(true), "TLS has not begun");
    assert_eq!(greeting.on_direct_tls_done(Some(b"postgresql")), Ok(()));
    assert_eq!(greeting.is_direct_tls(0x16), Ok(false), "TLS has begun");
    let bare = Handshake::new(EncryptionOffer { tls: false, ..OFFER });
    assert_eq!(bare.is_direct_tls(0x16), Err(HandshakeError::NoTls));
}

#[test]
fn pitfall_27_a_cancel_is_heard_in_tls_and_in_plain_text() {
    let key = CancelKey::new(5, &[1; 32]).unwrap();
    let mut plain = Handshake::new(OFFER);
    assert_eq!(
        plain.on_packet(StartupPacket::Cancel(key.clone()), 0),
        Ok(HandshakeStep::Cancel(key.clone()))
    );
    let mut encrypted = Handshake::new(EncryptionOffer {
        tls_only: true,
        ..OFFER
    });
    assert_eq!(
        encrypted.on_packet(StartupPacket::Cancel(key.clone()), 0),
        Err(HandshakeError::PlainText)
    );
    encrypted.on_direct_tls_done(Some(b"postgresql")).unwrap();
    assert_eq!(
        encrypted.on_packet(StartupPacket::Cancel(key.clone()), 0),
        Ok(HandshakeStep::Cancel(key))
    );
}

#[test]
fn pitfall_35_options_are_settings_and_never_a_statement() {
    let read = |options: &'static str| startup(V3_0, &[("options", options)]).parse_options();
    let pair = |name: &str, value: &str| (name.as_bytes().to_vec(), value.as_bytes().to_vec());
    assert_eq!(
        read("-c a=1 -cb=2 --c-d=3+4"),
        Ok(vec![pair("a", "1"), pair("b", "2"), pair("c_d", "3+4"),])
    );
    assert_eq!(
        read(r"-c search_path=a\ b,\\c"),
        Ok(vec![pair("search_path", r"a b,\c")])
    );
    assert_eq!(read("-c x='; drop table t"), Err(read("-q").unwrap_err()));
    for bad in ["-c", "-c a", "a=1", "-q", "-c =1", "-fx", "-S"] {
        assert!(read(bad).is_err(), "{bad}");
    }
    assert_eq!(read("  "), Ok(vec![]));
}

#[test]
fn pitfall_35_a_switch_of_one_letter_is_the_setting_that_it_stands_for() {
    let read = |options: &'static str| startup(V3_0, &[("options", options)]).parse_options();
    let pair = |name: &str, value: &str| (name.as_bytes().to_vec(), value.as_bytes().to_vec());
    assert_eq!(
        read("-e -fs -f h -sS 8MB -d0 -tpl -c a=1"),
        Ok(vec![
            pair("datestyle", "euro"),
            pair("enable_seqscan", "false"),
            pair("enable_hashjoin", "false"),
            pair("log_statement_stats", "true"),
            pair("work_mem", "8MB"),
            pair("log_min_messages", "notice"),
            pair("log_planner_stats", "true"),
            pair("a", "1"),
        ])
    );
}

proptest! {
    #[test]
    fn any_bytes_are_a_beginning_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        if let Ok(Some((opening, length))) = StartupPacket::read(&bytes) {
            prop_assert!(length <= bytes.len());
            if let StartupPacket::Startup(startup) = opening {
                let _ = startup.parse_options();
            }
        }
    }

    #[test]
    fn any_body_after_a_right_version_is_a_beginning_or_an_error(
        body in proptest::collection::vec(prop_oneof![Just(0u8), any::<u8>()], 0..300),
        code in prop_oneof![Just(V3_0), Just(V3_2), Just(80_877_102u32), any::<u32>()],
    ) {
        let length = u32::try_from(body.len() + 8).unwrap();
        let bytes = [&length.to_be_bytes()[..], &code.to_be_bytes(), &body].concat();
        if let Ok(Some((opening, length))) = StartupPacket::read(&bytes) {
            prop_assert_eq!(length, bytes.len());
            prop_assert_eq!(packet(&opening), bytes);
        }
    }

    #[test]
    fn any_options_are_settings_or_an_error(options in proptest::collection::vec(any::<u8>(), 0..100)) {
        let startup = StartupMessage { version: V3_0, parameters: vec![(b"options", &options)] };
        if let Ok(settings) = startup.parse_options() {
            prop_assert!(settings.iter().all(|(name, _)| !name.is_empty()));
        }
    }
}
