//! Loads the files that a configuration names: users, secrets and certificates.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use flightmode_wire::scram::Credential;
use zeroize::Zeroizing;

use crate::auth_query::{AuthQueryRunner, AuthServer};
use crate::authenticator::Authenticator;
use crate::config::{ClientTlsMode, Config, ServerTlsMode};
use crate::server::Endpoint;
use crate::start_error::StartError;
use crate::tls;
use crate::users::{UserSecret, UsersFile, read_private_file};

/// A validated configuration with its files' content, ready for every shard.
pub struct LoadedConfig {
    pub config: Config,
    users: UsersFile,
    /// For each database with a fixed user, that user's credential.
    secrets: BTreeMap<String, Credential>,
    acceptor: Option<tokio_rustls::TlsAcceptor>,
    end_point: Option<Vec<u8>>,
    to_servers: Option<Arc<rustls::ClientConfig>>,
    mock_key: [u8; 32],
}

impl LoadedConfig {
    /// Reads the files, and fails if one is invalid. `mock_key` seeds the salts of unknown users,
    /// unless `salt_file` has a key.
    pub fn load(config: &Config, mock_key: [u8; 32]) -> Result<Self, StartError> {
        let mock_key = match &config.auth.salt_file {
            Some(path) => secret_prefix(&read_private_file(path)?).unwrap_or(mock_key),
            None => mock_key,
        };
        let users = match &config.auth.users_file {
            Some(path) => UsersFile::load(path, &mock_key)?,
            None => UsersFile::default(),
        };
        let secrets = read_fixed_credentials(config, &users)?;
        let (acceptor, end_point) = match config.client_tls.mode {
            ClientTlsMode::Disable => (None, None),
            _ => tls::build_acceptor(&config.client_tls).map_err(StartError::Tls)?,
        };
        Ok(Self {
            config: config.clone(),
            users,
            secrets,
            acceptor,
            end_point,
            to_servers: tls::build_client_config(&config.server_tls).map_err(StartError::Tls)?,
            mock_key,
        })
    }

    /// Builds a shard's `Authenticator`. `place` says where `auth_query` runs. `before` is the
    /// previous one, whose cache may be kept.
    pub fn build_authenticator(&self, place: AuthServer, before: Option<&Authenticator>) -> Authenticator {
        let before = before.and_then(|auth| auth.asked.as_deref());
        Authenticator {
            acceptor: self.acceptor.clone(),
            tls_only: self.config.client_tls.mode == ClientTlsMode::Require,
            end_point: self.end_point.clone(),
            users: self.users.clone(),
            secrets: self.secrets.clone(),
            mock_key: self.mock_key,
            asked: AuthQueryRunner::new(&self.config, self.mock_key, place, before).map(Rc::new),
        }
    }

    /// The node's address and TLS settings. `None` if it is not configured.
    pub fn node_endpoint(&self, name: &str) -> Option<Endpoint> {
        let node = self.config.nodes.get(name)?;
        Some(Endpoint {
            host: node.host.clone(),
            port: node.port,
            tls: self.to_servers.clone(),
            tls_optional: self.config.server_tls.mode == ServerTlsMode::Prefer,
            patience: Arc::default(),
        })
    }
}

/// The first 32 bytes of a secret. `None` if it is shorter, and so could be guessed.
fn secret_prefix(secret: &str) -> Option<[u8; 32]> {
    let word = secret.split_whitespace().next()?;
    word.as_bytes().first_chunk().copied()
}

/// Reads the credentials of the databases' fixed users. Fails if a file can't be read.
fn read_fixed_credentials(config: &Config, users: &UsersFile) -> Result<BTreeMap<String, Credential>, StartError> {
    let mut secrets = BTreeMap::new();
    for (name, database) in &config.databases {
        let Some(user) = &database.user else { continue };
        let credential = match &database.secret_file {
            Some(path) => {
                let text = read_private_file(path)?;
                let line = text.lines().next().unwrap_or_default();
                let word = Zeroizing::new(line.as_bytes().to_vec());
                Some(Credential::Password(word))
            }
            None => users.get(user.as_bytes()).and_then(UserSecret::credential),
        };
        if let Some(credential) = credential {
            secrets.insert(name.clone(), credential);
        }
    }
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_word_is_a_secret_that_salts_may_follow_from() {
        let word = "x".repeat(32);
        assert_eq!(secret_prefix(&format!("{word}yz\n")), Some([b'x'; 32]));
        assert_eq!(secret_prefix(&word[1..]), None);
        assert_eq!(secret_prefix(""), None);
    }
}
