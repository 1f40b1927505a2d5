//! Mutual TLS with the nodes' certificates. Each connection reads the files, so renewals need no restart.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::X25519;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{invalid_data, limit_time, with_subject};

const CONNECT_WITHIN: Duration = Duration::from_secs(5);

pub type WitnessStream = tokio_rustls::client::TlsStream<TcpStream>;

struct Identity {
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

fn read_identity(dir: &Path) -> io::Result<Identity> {
    let unreadable = |name: &str, error| invalid_data(format!("{}: {error}", dir.join(name).display()));
    let read_certificates = |name| {
        let all = CertificateDer::pem_file_iter(dir.join(name)).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        all.map_err(|error| unreadable(name, error))
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(read_certificates("ca.crt")?);
    Ok(Identity {
        roots: Arc::new(roots),
        chain: read_certificates("node.crt")?,
        key: PrivateKeyDer::from_pem_file(dir.join("node.key")).map_err(|error| unreadable("node.key", error))?,
    })
}

/// Both ends are this program, so one key exchange group suffices. rustls would prefer the slow P-384.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum algorithms, but a small server can compile it"
)]
fn crypto_provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups = vec![X25519];
    Arc::new(provider)
}

pub fn build_server_config(dir: &Path) -> io::Result<Arc<ServerConfig>> {
    let Identity { roots, chain, key } = read_identity(dir)?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, crypto_provider())
        .build()
        .map_err(io::Error::other)?;
    let builder = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier);
    let mut config = builder.with_single_cert(chain, key).map_err(io::Error::other)?;
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

pub async fn connect_to_witness(dir: &Path, host: &str, port: u16) -> io::Result<WitnessStream> {
    let Identity { roots, chain, key } = read_identity(dir)?;
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots);
    let config = builder.with_client_auth_cert(chain, key).map_err(io::Error::other)?;
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    let connect = async {
        let socket = TcpStream::connect((host, port)).await?;
        socket.set_nodelay(true)?;
        TlsConnector::from(Arc::new(config)).connect(name, socket).await
    };
    limit_time(CONNECT_WITHIN, connect).await
}

/// The serial numbers in a revocation list. A missing file has none.
pub fn read_revoked_serials(path: &Path) -> io::Result<Vec<Vec<u8>>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        read => read.map_err(with_subject(path.display()))?,
    };
    let malformed = |_| invalid_data(format!("{} is no revocation list", path.display()));
    let (_, list) = x509_parser::parse_x509_crl(&bytes).map_err(malformed)?;
    Ok(list
        .iter_revoked_certificates()
        .map(|one| one.raw_serial().to_vec())
        .collect())
}

/// The common name of a certificate, unless it is revoked.
pub fn read_valid_name(certificate: &CertificateDer, revoked: &[Vec<u8>]) -> Option<String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
    (!revoked.iter().any(|serial| serial == parsed.raw_serial())).then(|| name.to_owned())
}
