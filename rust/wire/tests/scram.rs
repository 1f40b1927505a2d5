//! Tests each side of SCRAM against the other, and against an independent implementation.

use std::str::FromStr;
use std::sync::LazyLock;

use flightmode_wire::scram::{
    ChannelBinding, Credential, EndPointHash, KeyPair, PLAIN, PLUS, ScramClient, ScramError, ScramServer, ScramVerifier,
};
use postgres_protocol::authentication::sasl;
use proptest::prelude::*;

const NONCE: &str = "fixedservernonce";

/// Derived once, because 4096 rounds are slow in an unoptimised build.
fn secret() -> ScramVerifier {
    static SECRET: LazyLock<ScramVerifier> =
        LazyLock::new(|| ScramVerifier::from_password(b"pencil", b"saltsaltsaltsalt", 4096));
    SECRET.clone()
}

fn password(word: &[u8]) -> Credential {
    Credential::Password(word.to_vec().into())
}

fn end_point() -> ChannelBinding {
    ChannelBinding::EndPoint(EndPointHash::Sha256.hash_certificate(b"a certificate"))
}

fn run(
    mechanism: &str,
    credential: Credential,
    of_client: ChannelBinding,
    of_server: ChannelBinding,
) -> Result<KeyPair, ScramError> {
    let mut client = ScramClient::new(mechanism, credential, of_client, "clientnonce")?;
    let mut server = ScramServer::new(secret(), of_server, NONCE)?;
    let challenge = server.build_challenge(mechanism.as_bytes(), client.first_message().as_bytes())?;
    let proven = server.verify_proof(client.answer_challenge(challenge.as_bytes())?.as_bytes())?;
    client.verify_server(proven.last.as_bytes())?;
    Ok(proven.keys.clone())
}

#[test]
fn the_example_of_rfc_7677_is_met_to_the_letter() {
    // The RFC's example names a user. Our client sends no name, so only our server can replay it.
    let salt = [91, 109, 153, 104, 157, 18, 53, 142, 236, 160, 75, 20, 18, 54, 250, 129];
    let secret = ScramVerifier::from_password(b"pencil", &salt, 4096);
    let nonce = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    let mut server = ScramServer::new(secret, ChannelBinding::Impossible, nonce).unwrap();
    let challenge = server
        .build_challenge(b"SCRAM-SHA-256", b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO")
        .unwrap();
    assert_eq!(
        challenge,
        "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
    );
    let proven = server
        .verify_proof(
            b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
              p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=",
        )
        .unwrap();
    assert_eq!(proven.last, "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
}

fn against_their_client(word: &[u8], theirs: sasl::ChannelBinding, ours: ChannelBinding, mechanism: &str) {
    let secret = ScramVerifier::from_password(word, b"saltsaltsaltsalt", 4096);
    let mut client = sasl::ScramSha256::new(word, theirs);
    let mut server = ScramServer::new(secret, ours, NONCE).unwrap();
    let challenge = server.build_challenge(mechanism.as_bytes(), client.message()).unwrap();
    client.update(challenge.as_bytes()).unwrap();
    let proven = server.verify_proof(client.message()).unwrap();
    client.finish(proven.last.as_bytes()).unwrap();
}

#[test]
fn a_client_that_others_wrote_is_let_in() {
    let hash = EndPointHash::Sha384.hash_certificate(b"a certificate");
    for word in ["pencil", "I\u{ad}X", "\u{7}bell", "p\u{e4}ss"] {
        let plain = sasl::ChannelBinding::unsupported();
        against_their_client(word.as_bytes(), plain, end_point(), PLAIN);
        let unasked = sasl::ChannelBinding::unrequested();
        against_their_client(word.as_bytes(), unasked, ChannelBinding::Impossible, PLAIN);
        let bound = sasl::ChannelBinding::tls_server_end_point(hash.clone());
        against_their_client(word.as_bytes(), bound, ChannelBinding::EndPoint(hash.clone()), PLUS);
    }
    against_their_client(b"\xff\xfe", sasl::ChannelBinding::unsupported(), end_point(), PLAIN);
}

#[test]
fn pitfall_32_plus_is_offered_where_the_channel_can_be_bound() {
    assert_eq!(ScramServer::mechanisms(&end_point()), [PLUS, PLAIN]);
    assert_eq!(ScramServer::mechanisms(&ChannelBinding::Impossible), [PLAIN]);
    let both: [&[u8]; 2] = [PLUS.as_bytes(), PLAIN.as_bytes()];
    assert_eq!(ScramClient::choose_mechanism(&both, &end_point()), Some(PLUS));
    assert_eq!(
        ScramClient::choose_mechanism(&both, &ChannelBinding::Impossible),
        Some(PLAIN)
    );
    assert_eq!(ScramClient::choose_mechanism(&[b"OAUTHBEARER"], &end_point()), None);
    assert!(run(PLUS, password(b"pencil"), end_point(), end_point()).is_ok());
}

#[test]
fn pitfall_32_an_offer_without_plus_that_we_did_not_make_is_a_downgrade() {
    // A man in the middle has removed PLUS. A client that could bind says so with "y".
    let seen = run(PLAIN, password(b"pencil"), end_point(), end_point());
    assert_eq!(seen, Err(ScramError::Downgrade));
    assert!(run(PLAIN, password(b"pencil"), end_point(), ChannelBinding::Impossible).is_ok());
}

#[test]
fn pitfall_32_two_certificates_are_not_one_channel() {
    let other = ChannelBinding::EndPoint(EndPointHash::Sha256.hash_certificate(b"another certificate"));
    let seen = run(PLUS, password(b"pencil"), other, end_point());
    assert_eq!(seen, Err(ScramError::Binding));
    let seen = run(PLUS, password(b"pencil"), end_point(), ChannelBinding::Impossible);
    assert_eq!(seen, Err(ScramError::Mechanism));
}

#[test]
fn pitfall_33_the_keys_that_a_proof_reveals_log_in_to_the_server() {
    let keys = run(
        PLAIN,
        password(b"pencil"),
        ChannelBinding::Impossible,
        ChannelBinding::Impossible,
    )
    .unwrap();
    assert_eq!(keys, KeyPair::from_password(b"pencil", b"saltsaltsaltsalt", 4096));
    let again = Credential::Keys(keys.clone());
    assert_eq!(run(PLUS, again, end_point(), end_point()), Ok(keys));
}

#[test]
fn a_secret_with_a_second_password_accepts_both_and_no_other() {
    let both = secret().with_second_password(b"crayon");
    let accepts = |word: &[u8]| -> Result<(), ScramError> {
        let mut client = ScramClient::new(PLAIN, password(word), ChannelBinding::Impossible, "clientnonce")?;
        let mut server = ScramServer::new(both.clone(), ChannelBinding::Impossible, NONCE)?;
        let challenge = server.build_challenge(PLAIN.as_bytes(), client.first_message().as_bytes())?;
        let proven = server.verify_proof(client.answer_challenge(challenge.as_bytes())?.as_bytes())?;
        client.verify_server(proven.last.as_bytes())
    };
    assert_eq!(accepts(b"pencil"), Ok(()));
    assert_eq!(accepts(b"crayon"), Ok(()));
    assert_eq!(accepts(b"chalk"), Err(ScramError::Proof));
}

#[test]
fn pitfall_33_keys_of_an_old_password_no_longer_fit() {
    for (word, salt) in [(b"crayon", b"saltsaltsaltsalt"), (b"pencil", b"anothersaltanoth")] {
        let old = Credential::Keys(KeyPair::from_password(word, salt, 4096));
        assert_eq!(run(PLUS, old, end_point(), end_point()), Err(ScramError::Proof));
    }
    let seen = run(
        PLAIN,
        password(b"crayon"),
        ChannelBinding::Impossible,
        ChannelBinding::Impossible,
    );
    assert_eq!(seen, Err(ScramError::Proof));
}

#[test]
fn pitfall_33_secrets_do_not_show_themselves() {
    let keys = KeyPair::from_password(b"pencil", b"salt", 1);
    assert_eq!(format!("{keys:?}"), "KeyPair { .. }");
    assert_eq!(format!("{:?}", secret()), "Secret { iterations: 4096, .. }");
}

#[test]
fn a_line_of_pg_authid_is_read_as_it_was_written() {
    let line = secret().to_rolpassword();
    assert!(line.starts_with("SCRAM-SHA-256$4096:c2FsdHNhbHRzYWx0c2FsdA==$"));
    assert_eq!(ScramVerifier::from_str(&line), Ok(secret()));
    let bad = ["", "md5abc", "SCRAM-SHA-256$", "SCRAM-SHA-256$4096:c2Fs$AA==:AA=="];
    for line in bad {
        assert_eq!(ScramVerifier::from_str(line), Err(ScramError::Malformed), "{line}");
    }
    let endless = line.replace("$4096:", "$4000000000:");
    assert_eq!(ScramVerifier::from_str(&endless), Err(ScramError::Iterations));
}

#[test]
fn a_user_that_does_not_exist_is_asked_like_one_who_does() {
    let mock = || ScramVerifier::mock(b"nobody", b"key of this process");
    let mut exchange = ScramServer::new(mock(), ChannelBinding::Impossible, NONCE).unwrap();
    let first = exchange.build_challenge(PLAIN.as_bytes(), b"n,,n=,r=abc").unwrap();
    let mut again = ScramServer::new(mock(), ChannelBinding::Impossible, NONCE).unwrap();
    assert_eq!(again.build_challenge(PLAIN.as_bytes(), b"n,,n=,r=abc").unwrap(), first);
    assert_ne!(mock(), ScramVerifier::mock(b"somebody", b"key of this process"));
    let mut client = ScramClient::new(PLAIN, password(b""), ChannelBinding::Impossible, "abc").unwrap();
    let answer = client.answer_challenge(first.as_bytes()).unwrap();
    assert_eq!(exchange.verify_proof(answer.as_bytes()).unwrap_err(), ScramError::Proof);
}

#[test]
fn a_server_that_does_not_know_the_secret_is_not_believed() {
    let mut client = ScramClient::new(PLAIN, password(b"x"), ChannelBinding::Impossible, "abc").unwrap();
    client.answer_challenge(b"r=abcdef,s=c2FsdA==,i=1").unwrap();
    let last = b"v=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=";
    assert_eq!(client.verify_server(last), Err(ScramError::ServerSignature));
    let mut early = ScramClient::new(PLAIN, password(b"x"), ChannelBinding::Impossible, "abc").unwrap();
    assert_eq!(early.verify_server(last), Err(ScramError::Malformed));
}

#[test]
fn challenges_of_other_exchanges_and_endless_counts_are_refused() {
    let answer = |challenge: &[u8]| {
        ScramClient::new(PLAIN, password(b"x"), ChannelBinding::Impossible, "abc")
            .unwrap()
            .answer_challenge(challenge)
    };
    assert_eq!(answer(b"r=xyzabc,s=c2FsdA==,i=1"), Err(ScramError::Nonce));
    assert_eq!(answer(b"r=abc,s=c2FsdA==,i=1"), Err(ScramError::Nonce));
    assert_eq!(answer(b"r=abcd,s=c2FsdA==,i=4000000000"), Err(ScramError::Iterations));
    assert_eq!(answer(b"r=abcd,s=c2FsdA==,i=0"), Err(ScramError::Iterations));
    assert_eq!(answer(b"e=other-error"), Err(ScramError::Malformed));
}

#[test]
fn an_exchange_goes_forward_only() {
    let mut server = ScramServer::new(secret(), ChannelBinding::Impossible, NONCE).unwrap();
    assert!(server.verify_proof(b"c=biws,r=x,p=AAAA").is_err());
    let mut server = ScramServer::new(secret(), ChannelBinding::Impossible, NONCE).unwrap();
    server.build_challenge(PLAIN.as_bytes(), b"n,,n=,r=abc").unwrap();
    assert!(server.build_challenge(PLAIN.as_bytes(), b"n,,n=,r=abc").is_err());
}

proptest! {
    #[test]
    fn any_bytes_are_an_answer_or_an_error(
        first in proptest::collection::vec(any::<u8>(), 0..80),
        last in "c=[a-zA-Z0-9=]{0,9},r=[a-z]{0,20},?(p=[a-zA-Z0-9=+/]{0,60})?",
        challenge in "r=abc[!-~]{0,9},s=[a-zA-Z=]{0,8},i=[0-9]{0,1}",
    ) {
        let mut server = ScramServer::new(secret(), end_point(), NONCE).unwrap();
        if server.build_challenge(PLAIN.as_bytes(), &first).is_err() {
            server = ScramServer::new(secret(), end_point(), NONCE).unwrap();
            server.build_challenge(PLAIN.as_bytes(), b"n,,n=,r=abc").unwrap();
        }
        prop_assert!(server.verify_proof(last.as_bytes()).is_err());
        let mut client = ScramClient::new(PLAIN, password(b"x"), ChannelBinding::Impossible, "abc").unwrap();
        if client.answer_challenge(challenge.as_bytes()).is_ok() {
            prop_assert!(client.verify_server(last.as_bytes()).is_err());
        }
    }
}
