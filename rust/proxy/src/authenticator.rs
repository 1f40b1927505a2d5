//! Holds what a login needs: the TLS settings, the users and their secrets.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use flightmode_wire::scram::Credential;
use tokio_rustls::TlsAcceptor;

use crate::auth_query::AuthQueryRunner;
use crate::config::AuthMethod;
use crate::users::{UserSecret, UsersFile};

/// The TLS settings and secrets of one loaded configuration.
pub struct Authenticator {
    pub acceptor: Option<TlsAcceptor>,
    pub tls_only: bool,
    /// The digest of the proxy's certificate, for channel binding. Without it, channel binding is
    /// not offered.
    pub end_point: Option<Vec<u8>>,
    pub users: UsersFile,
    /// For each database with a fixed user, that user's credential.
    pub secrets: BTreeMap<String, Credential>,
    pub mock_key: [u8; 32],
    /// Looks up the users that are not in the users file.
    pub asked: Option<Rc<AuthQueryRunner>>,
}

impl Authenticator {
    /// Looks up a user's secret. Fails if `auth_query` gets no answer by `until`.
    pub async fn look_up_secret(
        &self,
        user: &str,
        method: AuthMethod,
        until: Instant,
    ) -> Result<Option<UserSecret>, String> {
        let listed = self.users.get(user.as_bytes()).cloned();
        match (&self.asked, method) {
            (Some(asked), AuthMethod::Scram | AuthMethod::Md5) if listed.is_none() => {
                asked.look_up_secret(user, until).await
            }
            _ => Ok(listed),
        }
    }

    /// Whether the user must authenticate with SCRAM.
    ///
    /// As in Postgres, an md5 rule uses SCRAM if the user's secret is a SCRAM verifier. An unknown
    /// user gets the same method as real users, or the method would reveal which users exist.
    pub fn requires_scram(&self, method: AuthMethod, known: Option<&UserSecret>) -> bool {
        match (method, known) {
            (AuthMethod::Scram, _) | (AuthMethod::Md5, Some(UserSecret::Scram(_))) => true,
            (AuthMethod::Md5, None) => {
                let asked = self.asked.as_ref();
                self.users.has_scram() || asked.is_some_and(|asked| asked.has_scram())
            }
            _ => false,
        }
    }

    /// Drops a user's cached secret, because a server has refused it.
    pub fn forget_secret(&self, user: &str) {
        if let Some(asked) = &self.asked {
            asked.forget_secret(user);
        }
    }

    /// Notes that a client's proof did not match the cached secret, which may have changed.
    pub fn expire_secret_soon(&self, user: &str) {
        if let Some(asked) = &self.asked {
            asked.expire_secret_soon(user);
        }
    }
}
