//! Reads the files that `provision` writes, and connects to servers and Sentinels with mutual TLS.
//!
//! Each new connection uses the certificates and the password of that moment, so a renewal needs no restart.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use serde::Deserialize;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

const CONNECT_WITHIN: Duration = Duration::from_secs(3);
/// A subscriber sends nothing, so it would never learn that the server has given up its connection.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(30))
    .with_interval(Duration::from_secs(10));

pub type ServerStream = tokio_rustls::client::TlsStream<TcpStream>;

/// `RelaySettings` of `flightmode/model/app/cache.py`, which explains each.
#[derive(Deserialize)]
pub struct Settings {
    pub port: u16,
    pub sentinels: Vec<String>,
    pub servers: Vec<String>,
    pub sentinel_port: u16,
    pub server_port: u16,
    pub group: String,
    pub peer_name: String,
    pub account: String,
    pub refuses_above: f64,
    pub worker_cgroups: Vec<String>,
    pub cache_database: Option<u32>,
}

impl Settings {
    /// A task waits for all replicas.  One is not enough: after a failover, it may still follow the former primary, and
    /// confirm a task that it will discard.
    pub fn count_replicas(&self) -> usize {
        self.servers.len() - 1
    }
}

/// The settings and credentials for connections to the servers and Sentinels.
pub struct Servers {
    pub settings: Settings,
    directory: PathBuf,
    /// The contents of the TLS files, and the connector built from them.  It is kept so that TLS sessions can resume.
    tls: RefCell<Option<([Vec<u8>; 2], TlsConnector)>>,
}

fn read_file(directory: &Path, name: &str) -> io::Result<Vec<u8>> {
    let path = directory.join(name);
    std::fs::read(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))
}

impl Servers {
    pub fn load(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            settings: serde_json::from_slice(&read_file(directory, "relay.json")?)?,
            directory: directory.to_owned(),
            tls: RefCell::default(),
        })
    }

    pub fn read_password(&self) -> io::Result<Vec<u8>> {
        Ok(read_file(&self.directory, "relay.password")?.trim_ascii().to_vec())
    }

    pub async fn connect(&self, host: &str, port: u16) -> io::Result<ServerStream> {
        let connector = self.load_connector()?;
        let name = ServerName::try_from(self.settings.peer_name.clone()).map_err(io::Error::other)?;
        let connect = async {
            let socket = TcpStream::connect((host, port)).await?;
            socket.set_nodelay(true)?;
            SockRef::from(&socket).set_tcp_keepalive(&KEEPALIVE)?;
            connector.connect(name, socket).await
        };
        timeout(CONNECT_WITHIN, connect).await?
    }

    fn load_connector(&self) -> io::Result<TlsConnector> {
        let files = [
            read_file(&self.directory, "tls/ca.crt")?,
            read_file(&self.directory, "tls/peer.pem")?,
        ];
        let mut tls = self.tls.borrow_mut();
        if let Some((loaded, connector)) = &*tls
            && *loaded == files
        {
            return Ok(connector.clone());
        }
        let connector = build_connector(&files[0], &files[1]).map_err(io::Error::other)?;
        Ok(tls.insert((files, connector)).1.clone())
    }
}

#[expect(
    deprecated,
    reason = "ring lacks post-quantum algorithms, but a small server can compile it"
)]
fn build_connector(authorities: &[u8], peer: &[u8]) -> Result<TlsConnector, Box<dyn std::error::Error + Send + Sync>> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities).collect::<Result<Vec<_>, _>>()?);
    let chain = CertificateDer::pem_slice_iter(peer).collect::<Result<_, _>>()?;
    let config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(peer)?)?;
    Ok(TlsConnector::from(Arc::new(config)))
}
