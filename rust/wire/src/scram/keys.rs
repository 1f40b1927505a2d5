//! The SCRAM keys and verifiers that are stored instead of a password.

use std::fmt;
use std::str::FromStr;

use base64::prelude::{BASE64_STANDARD, Engine};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use super::ScramError;

pub(super) const KEY: usize = 32;
/// Postgres' default iteration count. The maximum below is the proxy's own: Postgres has none, and
/// a hostile server could make it hash for minutes.
const ITERATIONS: u32 = 4096;
pub(super) const MOST_ITERATIONS: u32 = 1_000_000;

/// The client key and the server key. Together they are enough to log in as the user.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct KeyPair {
    pub(super) client: [u8; KEY],
    pub(super) server: [u8; KEY],
}

impl fmt::Debug for KeyPair {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str("KeyPair { .. }")
    }
}

impl KeyPair {
    /// Serializes the keys. Use it only for a takeover.
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        Zeroizing::new([self.client, self.server].concat())
    }

    /// Reads the result of `to_bytes`. `None` for any other length.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (client, server) = bytes.split_at_checked(KEY)?;
        Some(Self {
            client: client.try_into().ok()?,
            server: server.try_into().ok()?,
        })
    }

    /// Derives the keys from a password. By design, its `iterations` hashes take milliseconds.
    pub fn from_password(password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let mut prepared = normalize_password(password);
        let mut salted = [0; KEY];
        pbkdf2::pbkdf2_hmac::<Sha256>(&prepared, salt, iterations, &mut salted);
        let pair = Self {
            client: hmac_sha256(&salted, b"Client Key"),
            server: hmac_sha256(&salted, b"Server Key"),
        };
        prepared.zeroize();
        salted.zeroize();
        pair
    }
}

/// A verifier, as in `pg_authid.rolpassword`. It can check a login, but can't log in.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct ScramVerifier {
    pub(super) iterations: u32,
    pub(super) salt: Vec<u8>,
    pub(super) stored: [u8; KEY],
    pub(super) server: [u8; KEY],
    /// The stored key and the server key of a second password with the same salt.
    pub(super) second: Option<([u8; KEY], [u8; KEY])>,
    /// This stands for a user that does not exist, so no proof matches.
    #[zeroize(skip)]
    pub(super) is_mock: bool,
}

impl fmt::Debug for ScramVerifier {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "Secret {{ iterations: {}, .. }}", self.iterations)
    }
}

impl ScramVerifier {
    /// What a server would store for this password.
    pub fn from_password(password: &[u8], salt: &[u8], iterations: u32) -> Self {
        let keys = KeyPair::from_password(password, salt, iterations);
        Self {
            iterations,
            salt: salt.to_vec(),
            stored: Sha256::digest(keys.client).into(),
            server: keys.server,
            second: None,
            is_mock: false,
        }
    }

    /// Also accepts this password. It gets the same salt, because the server sends the salt before
    /// it knows which password the client has.
    #[must_use]
    pub fn with_second_password(mut self, password: &[u8]) -> Self {
        let other = Self::from_password(password, &self.salt, self.iterations);
        self.second = Some((other.stored, other.server));
        self
    }

    /// The verifier for a user with a plain password. Its salt derives from the name, like a
    /// `mock`'s, so that two attempts do not reveal which users exist.
    pub fn for_plain_password(user: &[u8], password: &[u8], process_key: &[u8]) -> Self {
        Self::from_password(password, &derive_salt(user, process_key), ITERATIONS)
    }

    /// A verifier for a user that does not exist, which hides that fact. A name always gets the
    /// same salt under the same `process_key`, and no proof matches.
    pub fn mock(user: &[u8], process_key: &[u8]) -> Self {
        let salt = derive_salt(user, process_key);
        Self {
            iterations: ITERATIONS,
            stored: hmac_sha256(&salt, b"no stored key"),
            server: hmac_sha256(&salt, b"no server key"),
            salt,
            second: None,
            is_mock: true,
        }
    }

    /// Formats the verifier as `pg_authid` stores it. It allows offline guessing of the password,
    /// so write it only to files of mode 0600, and never log it.
    pub fn to_rolpassword(&self) -> String {
        format!(
            "SCRAM-SHA-256${}:{}${}:{}",
            self.iterations,
            BASE64_STANDARD.encode(&self.salt),
            BASE64_STANDARD.encode(self.stored),
            BASE64_STANDARD.encode(self.server)
        )
    }
}

impl FromStr for ScramVerifier {
    type Err = ScramError;

    fn from_str(line: &str) -> Result<Self, ScramError> {
        let rest = line.strip_prefix("SCRAM-SHA-256$").ok_or(ScramError::Malformed)?;
        let (front, keys) = rest.split_once('$').ok_or(ScramError::Malformed)?;
        let (iterations, salt) = front.split_once(':').ok_or(ScramError::Malformed)?;
        let (stored, server) = keys.split_once(':').ok_or(ScramError::Malformed)?;
        Ok(Self {
            iterations: parse_iterations(iterations)?,
            salt: decode_base64(salt)?,
            stored: decode_key(stored)?,
            server: decode_key(server)?,
            second: None,
            is_mock: false,
        })
    }
}

pub(super) fn parse_iterations(text: &str) -> Result<u32, ScramError> {
    let count: u32 = text.parse().map_err(|_| ScramError::Malformed)?;
    if (1..=MOST_ITERATIONS).contains(&count) {
        Ok(count)
    } else {
        Err(ScramError::Iterations)
    }
}

pub(super) fn decode_base64(text: &str) -> Result<Vec<u8>, ScramError> {
    BASE64_STANDARD.decode(text).map_err(|_| ScramError::Malformed)
}

pub(super) fn encode_base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub(super) fn decode_key(text: &str) -> Result<[u8; KEY], ScramError> {
    decode_base64(text)?.try_into().map_err(|_| ScramError::Malformed)
}

fn derive_salt(user: &[u8], process_key: &[u8]) -> Vec<u8> {
    hmac_sha256(process_key, user)[..16].to_vec()
}

pub(super) fn hmac_sha256(key: &[u8], message: &[u8]) -> [u8; KEY] {
    // HMAC accepts keys of any length, so this can't fail.
    Hmac::<Sha256>::new_from_slice(key).map_or_default(|mac| mac.chain_update(message).finalize().into_bytes().into())
}

pub(super) fn xor(mut left: [u8; KEY], right: &[u8; KEY]) -> [u8; KEY] {
    left.iter_mut().zip(right).for_each(|(left, right)| *left ^= right);
    left
}

/// Applies `SASLprep`. Like Postgres, it keeps the bytes unchanged if that fails.
fn normalize_password(password: &[u8]) -> Vec<u8> {
    std::str::from_utf8(password)
        .ok()
        .and_then(|text| stringprep::saslprep(text).ok())
        .map_or_else(|| password.to_vec(), |text| text.into_owned().into_bytes())
}
