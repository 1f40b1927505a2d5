//! Loads certificates and keys, and builds the TLS configurations for clients and servers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use flightmode_wire::scram::EndPointHash;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme, SupportedCipherSuite};
use tokio_rustls::TlsAcceptor;
use x509_parser::signature_algorithm::SignatureAlgorithm;
use x509_parser::x509::AlgorithmIdentifier;

use crate::config::{ClientTls, ServerTls, ServerTlsMode};

/// The key exchange groups for clients. With P-384, rustls would choose that slow group even if the
/// client has sent a key for another, which costs each login a round trip. By default, PostgreSQL
/// does not accept P-384 either.
static ACCEPTED_GROUPS: &[&dyn SupportedKxGroup] = &[X25519, SECP256R1];
/// The key exchange groups for servers, fastest first.
static OFFERED_GROUPS: &[&dyn SupportedKxGroup] = &[X25519, SECP256R1, SECP384R1];

fn file_error(path: &Path, words: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {words}", path.display()))
}

/// Prefers the cipher suites with SHA-256. A login hashes more than it encrypts, and processors
/// accelerate that hash.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum algorithms, but a small server can compile it"
)]
fn crypto_provider(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups = groups.to_vec();
    provider.cipher_suites.sort_by_key(|suite| {
        let common = match suite {
            SupportedCipherSuite::Tls12(suite) => &suite.common,
            SupportedCipherSuite::Tls13(suite) => &suite.common,
        };
        common.hash_provider.output_len()
    });
    Arc::new(provider)
}

/// Reads a certificate chain. The proxy's own certificate comes first.
pub fn read_certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path)
        .map_err(|why| file_error(path, why))?
        .collect();
    let found = found.map_err(|why| file_error(path, why))?;
    if found.is_empty() {
        return Err(file_error(path, "contains no certificate"));
    }
    Ok(found)
}

fn read_root_store(path: &Path) -> io::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    for certificate in read_certificates(path)? {
        store.add(certificate).map_err(|why| file_error(path, why))?;
    }
    Ok(store)
}

/// The TLS configuration for client connections.
pub fn build_server_config(
    chain: Vec<CertificateDer<'static>>,
    key: &Path,
    client_ca: Option<&Path>,
) -> io::Result<ServerConfig> {
    let private = PrivateKeyDer::from_pem_file(key).map_err(|why| file_error(key, why))?;
    let builder = ServerConfig::builder_with_provider(crypto_provider(ACCEPTED_GROUPS))
        .with_safe_default_protocol_versions()
        .map_err(|why| file_error(key, why))?;
    let builder = match client_ca {
        None => builder.with_no_client_auth(),
        Some(path) => {
            let roots = Arc::new(read_root_store(path)?);
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider(ACCEPTED_GROUPS))
                .allow_unauthenticated()
                .build()
                .map_err(|why| file_error(path, why))?;
            builder.with_client_cert_verifier(verifier)
        }
    };
    let mut settings = builder
        .with_single_cert(chain, private)
        .map_err(|why| file_error(key, why))?;
    settings.alpn_protocols = vec![b"postgresql".to_vec()];
    settings.ignore_client_order = true;
    // Disable session resumption, like Postgres (be-secure-openssl.c). No client uses it, and each
    // ticket costs both ends time.
    settings.session_storage = Arc::new(NoServerSessionStorage {});
    settings.send_tls13_tickets = 0;
    Ok(settings)
}

/// Builds the acceptor for clients, and the certificate's digest for channel binding. An error
/// names the file.
pub fn build_acceptor(tls: &ClientTls) -> io::Result<(Option<TlsAcceptor>, Option<Vec<u8>>)> {
    let (Some(cert), Some(key)) = (&tls.cert, &tls.key) else {
        return Ok((None, None));
    };
    let chain = read_certificates(cert)?;
    let end_point = chain.first().and_then(|found| channel_binding_hash(found));
    let settings = build_server_config(chain, key, tls.client_ca.as_deref())?;
    Ok((Some(TlsAcceptor::from(Arc::new(settings))), end_point))
}

/// The TLS configuration for server connections. `None` if TLS is disabled.
pub fn build_client_config(tls: &ServerTls) -> io::Result<Option<Arc<ClientConfig>>> {
    if tls.mode == ServerTlsMode::Disable {
        return Ok(None);
    }
    let anywhere = Path::new("server_tls");
    let builder = ClientConfig::builder_with_provider(crypto_provider(OFFERED_GROUPS))
        .with_safe_default_protocol_versions()
        .map_err(|why| file_error(anywhere, why))?;
    let builder = match (tls.mode, &tls.ca) {
        (ServerTlsMode::VerifyFull, None) => {
            return Err(file_error(anywhere, "verify-full needs `ca`"));
        }
        (ServerTlsMode::VerifyFull, Some(path)) => builder.with_root_certificates(read_root_store(path)?),
        _ => builder
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(AnyCertVerifier(crypto_provider(OFFERED_GROUPS)))),
    };
    let settings = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => {
            let private = PrivateKeyDer::from_pem_file(key).map_err(|why| file_error(key, why))?;
            builder
                .with_client_auth_cert(read_certificates(cert)?, private)
                .map_err(|why| file_error(key, why))?
        }
        _ => builder.with_no_client_auth(),
    };
    Ok(Some(Arc::new(settings)))
}

/// The channel binding value: the server's certificate, hashed with its signature's hash (RFC 5929,
/// 4.1). `None` if the signature names no hash (Ed25519), so that binding is impossible.
pub fn channel_binding_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let hash = signature_hash(&parsed.signature_algorithm)?;
    Some(hash.hash_certificate(certificate))
}

fn signature_hash(algorithm: &AlgorithmIdentifier) -> Option<EndPointHash> {
    const PSS: &str = "1.2.840.113549.1.1.10";
    let name = algorithm.algorithm.to_id_string();
    if name != PSS {
        return hash_for_oid(&name);
    }
    // With RSA-PSS, the hash is a parameter.
    match SignatureAlgorithm::try_from(algorithm).ok()? {
        SignatureAlgorithm::RSASSA_PSS(more) => hash_for_oid(&more.hash_algorithm_oid().to_id_string()),
        _ => None,
    }
}

/// The hash for the OID of an RSA signature, an ECDSA signature or a hash.
fn hash_for_oid(name: &str) -> Option<EndPointHash> {
    Some(match name {
        "1.2.840.113549.1.1.11" | "1.2.840.10045.4.3.2" | "2.16.840.1.101.3.4.2.1"
        // MD5 and SHA-1 are too weak, so the RFC uses SHA-256 instead.
        | "1.2.840.113549.1.1.4" | "1.2.840.113549.2.5"
        | "1.2.840.113549.1.1.5" | "1.2.840.10045.4.1" | "1.3.14.3.2.26" => EndPointHash::Sha256,
        "1.2.840.113549.1.1.12" | "1.2.840.10045.4.3.3" | "2.16.840.1.101.3.4.2.2" => EndPointHash::Sha384,
        "1.2.840.113549.1.1.13" | "1.2.840.10045.4.3.4" | "2.16.840.1.101.3.4.2.3" => EndPointHash::Sha512,
        "1.2.840.113549.1.1.14" | "1.2.840.10045.4.3.1" | "2.16.840.1.101.3.4.2.4" => EndPointHash::Sha224,
        _ => return None,
    })
}

/// Accepts any certificate, like libpq's `prefer` and `require`: encryption without authentication.
#[derive(Debug)]
struct AnyCertVerifier(Arc<CryptoProvider>);

impl ServerCertVerifier for AnyCertVerifier {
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
        message: &[u8],
        certificate: &CertificateDer,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let known = &self.0.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signature, known)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let known = &self.0.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signature, known)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
