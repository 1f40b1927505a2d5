//! A login benchmark for `bench/pooling/proxy.py`. Each client repeatedly connects over TLS with its
//! password, runs one query, and disconnects. Prints the number of logins and the seconds.
//!
//! The clients share one thread and one TLS configuration. libpq builds a new one for each
//! connection, which would use more CPU than the proxy under test. As with libpq, no TLS session is
//! resumed.

use std::error::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flightmode_wire::client::{FromClient, SaslInitialResponse, write_sasl_response};
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer};
use flightmode_wire::scram::{ChannelBinding, Credential, PLAIN, ScramClient as Scram};
use flightmode_wire::server::{Authentication, FromServer};
use flightmode_wire::startup::{StartupMessage, StartupPacket, V3_0};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::LocalSet;
use tokio_rustls::{TlsConnector, client::TlsStream};

type Wrong = Box<dyn Error>;

/// The address and settings for the logins.
struct Place {
    port: u16,
    tls: TlsConnector,
    password: Vec<u8>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Wrong> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [port, clients, seconds] = &arguments[..] else {
        return Err("usage: PGPASSWORD=… logins PORT CLIENTS SECONDS".into());
    };
    let place = Rc::new(Place {
        port: port.parse()?,
        tls: trusting(),
        password: std::env::var("PGPASSWORD")?.into_bytes(),
    });
    let clients: usize = clients.parse()?;
    let began = Instant::now();
    let until = began + Duration::from_secs_f64(seconds.parse()?);
    let all = LocalSet::new();
    let each: Vec<_> = (0..clients)
        .map(|_| all.spawn_local(come_and_go(Rc::clone(&place), until)))
        .collect();
    let count = all.run_until(async {
        let mut count = 0;
        for client in each {
            count += client.await??;
        }
        Ok::<u32, Wrong>(count)
    });
    println!("{} {}", count.await?, began.elapsed().as_secs_f64());
    Ok(())
}

#[expect(deprecated, reason = "the proxy uses ring too")]
fn trusting() -> TlsConnector {
    let mut provider = rustls::crypto::ring::default_provider();
    // libpq offers them in this order.
    provider.kx_groups = vec![X25519, SECP256R1, SECP384R1];
    let mut settings = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Trusting))
        .with_no_client_auth();
    settings.resumption = Resumption::disabled();
    TlsConnector::from(Arc::new(settings))
}

/// Accepts any certificate and signature. The server still does its work, and checking it would be
/// half of the client's cost.
#[derive(Debug)]
struct Trusting;

impl ServerCertVerifier for Trusting {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer,
        _intermediates: &[CertificateDer],
        _name: &ServerName,
        _stapled: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Logs in and out until `until`, and returns how often.
async fn come_and_go(place: Rc<Place>, until: Instant) -> Result<u32, Wrong> {
    let mut count = 0;
    while Instant::now() < until {
        let stream = connect(&place).await?;
        talk(stream, &place.password).await?;
        count += 1;
    }
    Ok(count)
}

async fn connect(place: &Place) -> Result<TlsStream<TcpStream>, Wrong> {
    let mut plain = TcpStream::connect(("127.0.0.1", place.port)).await?;
    plain.set_nodelay(true)?;
    let mut request = Vec::new();
    StartupPacket::Ssl.write(&mut request);
    plain.write_all(&request).await?;
    if plain.read_u8().await? != b'S' {
        return Err("no TLS here".into());
    }
    let name = ServerName::try_from("localhost")?;
    Ok(place.tls.connect(name, plain).await?)
}

async fn talk(mut stream: TlsStream<TcpStream>, password: &[u8]) -> Result<(), Wrong> {
    let credential = Credential::Password(password.to_vec().into());
    let mut scram = Scram::new(PLAIN, credential, ChannelBinding::Impossible, &nonce()?)?;
    let (mut said, mut heard) = (Vec::new(), Vec::with_capacity(4096));
    let parameters = vec![(&b"user"[..], &b"postgres"[..]), (b"database", b"postgres")];
    StartupPacket::Startup(StartupMessage {
        version: V3_0,
        parameters,
    })
    .write(&mut said);
    let mut stage = ConnectionStage::Login;
    loop {
        stream.write_all(&said).await?;
        stream.flush().await?;
        said.clear();
        while said.is_empty() {
            let frame = match FrameRules::new(Peer::Server, stage).peek_header(&heard)? {
                Some(frame) if heard.len() >= frame.len => frame,
                _ if stream.read_buf(&mut heard).await? == 0 => return Err("closed".into()),
                _ => continue,
            };
            match FromServer::read(frame.tag, &heard[HEADER..frame.len])? {
                FromServer::Authentication(request) => prove(&request, &mut scram, &mut said)?,
                FromServer::ReadyForQuery(_) if stage == ConnectionStage::Login => {
                    stage = ConnectionStage::Session;
                    FromClient::Query(b"SELECT 1").write(&mut said);
                }
                FromServer::ReadyForQuery(_) => {
                    FromClient::Terminate.write(&mut said);
                    stream.write_all(&said).await?;
                    return Ok(stream.shutdown().await?);
                }
                FromServer::Error(report) => return Err(format!("{report:?}").into()),
                _ => (),
            }
            heard.drain(..frame.len);
        }
    }
}

fn prove(request: &Authentication, scram: &mut Scram, said: &mut Vec<u8>) -> Result<(), Wrong> {
    match request {
        Authentication::Sasl(_) => SaslInitialResponse {
            mechanism: PLAIN.as_bytes(),
            data: Some(scram.first_message().as_bytes()),
        }
        .write(said),
        Authentication::SaslContinue(challenge) => {
            write_sasl_response(said, scram.answer_challenge(challenge)?.as_bytes());
        }
        Authentication::SaslFinal(proof) => scram.verify_server(proof)?,
        Authentication::Ok => (),
        other => return Err(format!("asked for {other:?}").into()),
    }
    Ok(())
}

fn nonce() -> Result<String, Wrong> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|wrong| wrong.to_string())?;
    Ok(format!("{:x}", u128::from_ne_bytes(bytes)))
}
