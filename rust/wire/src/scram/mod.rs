//! Both sides of SCRAM-SHA-256 and SCRAM-SHA-256-PLUS.
//!
//! Existing libraries log in only with a password, and this proxy need not store any. The verifier
//! from `pg_authid` checks a client. The client's proof reveals the key with which the proxy then
//! logs in to the server as that client (key passthrough).
//!
//! Nonces are arguments. Secrets are wiped when dropped, and never printed.
//!
//! Source: RFC 5802, 7677, 5929; Postgres manual, "SASL Authentication".

mod client;
mod keys;
mod server;

pub use client::{Credential, ScramClient};
pub use keys::{KeyPair, ScramVerifier};
pub use server::{ScramServer, VerifiedLogin};

/// Without channel binding.
pub const PLAIN: &str = "SCRAM-SHA-256";
/// With channel binding to the server's certificate.
pub const PLUS: &str = "SCRAM-SHA-256-PLUS";

/// Why an exchange failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScramError {
    /// The message violates the RFC.
    #[error("malformed SCRAM message")]
    Malformed,
    /// The mechanism is unknown, or was not offered.
    #[error("client selected an invalid SASL authentication mechanism")]
    Mechanism,
    /// A man in the middle has removed PLUS from the offer.
    #[error("the client saw no offer of channel binding: the offer was changed in transit")]
    Downgrade,
    /// The two ends see different certificates.
    #[error("SCRAM channel binding check failed")]
    Binding,
    /// The nonce is invalid, or belongs to another exchange.
    #[error("SCRAM nonce does not match")]
    Nonce,
    /// The iteration count is zero, or so high that it could be an attack.
    #[error("SCRAM iteration count is out of range")]
    Iterations,
    /// The password is wrong, or the user does not exist.
    #[error("SCRAM proof does not match")]
    Proof,
    /// The server refuses, or can't prove that it knows the secret.
    #[error("the server did not prove that it knows the secret")]
    ServerSignature,
}

/// The channel binding that this side can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelBinding {
    /// No TLS, or this side does not bind.
    Impossible,
    /// This side can bind and the offer did not name PLUS.
    Unused,
    /// `tls-server-end-point`: the hash of the server's certificate.
    EndPoint(Vec<u8>),
}

impl ChannelBinding {
    fn gs2_header(&self) -> &'static str {
        match self {
            Self::Impossible => "n,,",
            Self::Unused => "y,,",
            Self::EndPoint(_) => "p=tls-server-end-point,,",
        }
    }

    /// The required content of the attribute `c=`.
    fn cbind_input(&self) -> Vec<u8> {
        let mut input = self.gs2_header().as_bytes().to_vec();
        if let Self::EndPoint(hash) = self {
            input.extend_from_slice(hash);
        }
        input
    }
}

/// The hash for channel binding, which follows from the certificate's signature (RFC 5929, 4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndPointHash {
    /// SHA-224.
    Sha224,
    /// SHA-256. It also replaces MD5 and SHA-1.
    Sha256,
    /// SHA-384.
    Sha384,
    /// SHA-512.
    Sha512,
}

impl EndPointHash {
    /// The binding data of a certificate in DER.
    pub fn hash_certificate(self, certificate: &[u8]) -> Vec<u8> {
        use sha2::Digest;
        match self {
            Self::Sha224 => sha2::Sha224::digest(certificate).to_vec(),
            Self::Sha256 => sha2::Sha256::digest(certificate).to_vec(),
            Self::Sha384 => sha2::Sha384::digest(certificate).to_vec(),
            Self::Sha512 => sha2::Sha512::digest(certificate).to_vec(),
        }
    }
}

/// Whether this is a valid nonce: printable, and without commas.
fn is_nonce(nonce: &str) -> bool {
    !nonce.is_empty() && nonce.bytes().all(|byte| (0x21..=0x7e).contains(&byte) && byte != b',')
}

/// Reads `name=value` up to the next comma. Returns the value and the rest.
fn read_attribute<'a>(text: &'a str, name: &str) -> Result<(&'a str, &'a str), ScramError> {
    let value = text.strip_prefix(name).ok_or(ScramError::Malformed)?;
    Ok(value.split_once(',').unwrap_or((value, "")))
}

fn decode_utf8(message: &[u8]) -> Result<&str, ScramError> {
    std::str::from_utf8(message).map_err(|_| ScramError::Malformed)
}
