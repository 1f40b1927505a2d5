//! Settings with what their files say.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use flightmode_wire::scram::Credential;
use zeroize::Zeroizing;

use crate::auth_query::{Asked, Place};
use crate::authenticator::Authenticator;
use crate::config::{ClientTlsMode, Config, ServerTlsMode};
use crate::server::Target;
use crate::start_error::StartError;
use crate::tls;
use crate::users::{private, Known, Users};

/// Checked: it can be taken by every shard.
pub struct Fresh {
    pub config: Config,
    users: Users,
    /// By database: what its own user logs in with.
    secrets: BTreeMap<String, Credential>,
    acceptor: Option<tokio_rustls::TlsAcceptor>,
    end_point: Option<Vec<u8>>,
    to_servers: Option<Arc<rustls::ClientConfig>>,
    mock_key: [u8; 32],
}

impl Fresh {
    /// Raises when a file is not as it must be: then nothing has changed.  `mock_key`: what the
    /// salts of unknown users follow from, unless the settings name a secret for that.
    pub fn read(config: &Config, mock_key: [u8; 32]) -> Result<Self, StartError> {
        let mock_key = match &config.auth.salt_file {
            Some(path) => long_word(&private(path)?).unwrap_or(mock_key),
            None => mock_key,
        };
        let users = match &config.auth.users_file {
            Some(path) => Users::load(path, &mock_key)?,
            None => Users::default(),
        };
        let secrets = own_secrets(config, &users)?;
        let (acceptor, end_point) = match config.client_tls.mode {
            ClientTlsMode::Disable => (None, None),
            _ => tls::acceptor(&config.client_tls).map_err(StartError::Tls)?,
        };
        Ok(Self {
            config: config.clone(),
            users,
            secrets,
            acceptor,
            end_point,
            to_servers: tls::client_settings(&config.server_tls).map_err(StartError::Tls)?,
            mock_key,
        })
    }

    /// `place`: where the database can be asked for users that the list does not have.  `before`:
    /// the `Authenticator` until now.
    pub fn auth(&self, place: Place, before: Option<&Authenticator>) -> Authenticator {
        let before = before.and_then(|auth| auth.asked.as_deref());
        Authenticator {
            acceptor: self.acceptor.clone(),
            tls_only: self.config.client_tls.mode == ClientTlsMode::Require,
            end_point: self.end_point.clone(),
            users: self.users.clone(),
            secrets: self.secrets.clone(),
            mock_key: self.mock_key,
            asked: Asked::new(&self.config, self.mock_key, place, before).map(Rc::new),
        }
    }

    /// `None`: it is not in the settings.
    pub fn target(&self, name: &str) -> Option<Target> {
        let node = self.config.nodes.get(name)?;
        Some(Target {
            host: node.host.clone(),
            port: node.port,
            tls: self.to_servers.clone(),
            tls_optional: self.config.server_tls.mode == ServerTlsMode::Prefer,
            patience: Arc::default(),
        })
    }
}

/// The first 32 bytes of a secret; `None`: it is shorter, so that somebody might guess it.
fn long_word(secret: &str) -> Option<[u8; 32]> {
    let word = secret.split_whitespace().next()?;
    word.as_bytes().first_chunk().copied()
}

/// What databases with a user of their own log in with.  Raises when a file can't be read.
fn own_secrets(config: &Config, users: &Users) -> Result<BTreeMap<String, Credential>, StartError> {
    let mut secrets = BTreeMap::new();
    for (name, database) in &config.databases {
        let Some(user) = &database.user else { continue };
        let word = match (&database.secret_file, users.get(user.as_bytes())) {
            (Some(path), _) => {
                let text = private(path)?;
                let line = text.lines().next().unwrap_or_default();
                Some(Zeroizing::new(line.as_bytes().to_vec()))
            }
            // Who has the secret of SCRAM only can tell a password from another, and not log in.
            (None, Some(Known::Password { word, .. })) => Some(word.clone()),
            (None, _) => None,
        };
        if let Some(word) = word {
            secrets.insert(name.clone(), Credential::Password(word));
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
        assert_eq!(long_word(&format!("{word}yz\n")), Some([b'x'; 32]));
        assert_eq!(long_word(&word[1..]), None);
        assert_eq!(long_word(""), None);
    }
}
