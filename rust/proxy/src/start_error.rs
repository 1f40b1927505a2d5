//! Why the proxy did not start, or did not take other settings.

use std::io;

use crate::users::UsersError;

/// See the module.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("{what}: {wrong}")]
    Listen { what: String, wrong: io::Error },
    #[error("{0}")]
    Users(#[from] UsersError),
    #[error("{0}")]
    Tls(io::Error),
    #[error("a proxy thread ended: {0}")]
    Thread(String),
}
