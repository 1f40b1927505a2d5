//! What a client meets before it is in.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;

use flightmode_wire::scram::Credential;
use tokio_rustls::TlsAcceptor;

use crate::auth_query::Asked;
use crate::config::Method;
use crate::users::{Known, Users};

/// See the module.
pub struct Authenticator {
    pub acceptor: Option<TlsAcceptor>,
    pub tls_only: bool,
    /// The digest of our certificate, for clients that bind their channel to it; without one
    /// they are not offered to.
    pub end_point: Option<Vec<u8>>,
    pub users: Users,
    /// By database: what its own user logs in with.
    pub secrets: BTreeMap<String, Credential>,
    pub mock_key: [u8; 32],
    /// Where those are asked for that the list does not have.
    pub asked: Option<Rc<Asked>>,
}

impl Authenticator {
    /// What is known of a user.  Raises when nobody could be asked for it by `until`.
    pub async fn known(
        &self,
        user: &str,
        method: Method,
        until: Instant,
    ) -> Result<Option<Known>, String> {
        let listed = self.users.get(user.as_bytes()).cloned();
        match (&self.asked, method) {
            (Some(asked), Method::Scram | Method::Md5) if listed.is_none() => {
                asked.get(user, until).await
            }
            _ => Ok(listed),
        }
    }

    /// Whether a user has to prove itself by SCRAM.
    ///
    /// As in Postgres, that is so also where a rule says md5, if its secret is one of SCRAM.  Who is
    /// not known is asked as such users are: else the question would tell who is.
    pub fn is_by_scram(&self, method: Method, known: Option<&Known>) -> bool {
        match (method, known) {
            (Method::Scram, _) | (Method::Md5, Some(Known::Scram(_))) => true,
            (Method::Md5, None) => {
                let asked = self.asked.as_ref();
                self.users.has_scram() || asked.is_some_and(|asked| asked.has_scram())
            }
            _ => false,
        }
    }

    /// A server refused what was made of the answer.
    pub fn forget(&self, user: &str) {
        if let Some(asked) = &self.asked {
            asked.forget(user);
        }
    }

    /// What a user said did not fit to what is known: it may have changed.
    pub fn doubt(&self, user: &str) {
        if let Some(asked) = &self.asked {
            asked.doubt(user);
        }
    }
}
