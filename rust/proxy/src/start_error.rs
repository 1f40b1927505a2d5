//! The errors of starting or reloading the proxy.

use std::io;

use crate::users::UsersError;

/// Why the proxy could not start, or could not apply a new configuration.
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
