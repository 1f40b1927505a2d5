//! The client side of SCRAM: the proxy logs in to a server.

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::keys::{KEY, decode_base64, encode_base64, hmac_sha256, parse_iterations, xor};
use super::{ChannelBinding, KeyPair, PLAIN, PLUS, ScramError, decode_utf8, is_nonce, read_attribute};

/// The secret for a login.
#[derive(Clone, PartialEq, Eq)]
pub enum Credential {
    /// A password. The keys are derived when the salt is known.
    Password(zeroize::Zeroizing<Vec<u8>>),
    /// Two passwords, of which the server knows one. An exchange uses the first.
    Either(zeroize::Zeroizing<Vec<u8>>, zeroize::Zeroizing<Vec<u8>>),
    /// Keys that were derived with the server's salt and iteration count.
    Keys(KeyPair),
}

enum ClientStage {
    First,
    Proven { server: [u8; KEY], auth_message: String },
    Done,
}

/// One exchange.
pub struct ScramClient {
    credential: Credential,
    binding: ChannelBinding,
    bare: String,
    nonce: String,
    state: ClientStage,
}

impl ScramClient {
    /// Chooses PLUS if the channel can be bound, and otherwise plain SCRAM. `None` if the server
    /// offers no usable mechanism.
    pub fn choose_mechanism(offer: &[&[u8]], binding: &ChannelBinding) -> Option<&'static str> {
        let has = |name: &str| offer.contains(&name.as_bytes());
        match binding {
            ChannelBinding::EndPoint(_) if has(PLUS) => Some(PLUS),
            _ if has(PLAIN) => Some(PLAIN),
            _ => None,
        }
    }

    /// Begins an exchange with a `mechanism` from [`ScramClient::choose_mechanism`]. `nonce` must
    /// be fresh, printable and without a comma.
    pub fn new(
        mechanism: &str,
        credential: Credential,
        binding: ChannelBinding,
        nonce: &str,
    ) -> Result<Self, ScramError> {
        if !is_nonce(nonce) {
            return Err(ScramError::Nonce);
        }
        let binding = match (mechanism, binding) {
            // This side could bind, but the offer lacks PLUS. Say so, so that the server can detect
            // a downgrade.
            (PLAIN, ChannelBinding::EndPoint(_)) => ChannelBinding::Unused,
            (PLUS, binding @ ChannelBinding::EndPoint(_)) | (PLAIN, binding) => binding,
            _ => return Err(ScramError::Mechanism),
        };
        // Postgres takes the name of the start-up packet and ignores this one.
        let bare = format!("n=,r={nonce}");
        Ok(Self {
            credential,
            binding,
            bare,
            nonce: nonce.to_owned(),
            state: ClientStage::First,
        })
    }

    /// The first message.
    pub fn first_message(&self) -> String {
        format!("{}{}", self.binding.gs2_header(), self.bare)
    }

    /// Answers the server's challenge with the final message, which has the proof.
    pub fn answer_challenge(&mut self, challenge: &[u8]) -> Result<String, ScramError> {
        if !matches!(self.state, ClientStage::First) {
            return Err(ScramError::Malformed);
        }
        self.state = ClientStage::Done;
        let challenge = decode_utf8(challenge)?;
        let (nonce, rest) = read_attribute(challenge, "r=")?;
        let (salt, rest) = read_attribute(rest, "s=")?;
        let (iterations, _) = read_attribute(rest, "i=")?;
        if !is_nonce(nonce) || !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(ScramError::Nonce);
        }
        let (salt, iterations) = (decode_base64(salt)?, parse_iterations(iterations)?);
        let keys = match &self.credential {
            Credential::Password(word) | Credential::Either(word, _) => KeyPair::from_password(word, &salt, iterations),
            Credential::Keys(keys) => keys.clone(),
        };
        let without_proof = format!("c={},r={nonce}", encode_base64(&self.binding.cbind_input()));
        let auth_message = format!("{},{challenge},{without_proof}", self.bare);
        let stored: [u8; KEY] = Sha256::digest(keys.client).into();
        let proof = xor(keys.client, &hmac_sha256(&stored, auth_message.as_bytes()));
        self.state = ClientStage::Proven {
            server: keys.server,
            auth_message,
        };
        Ok(format!("{without_proof},p={}", encode_base64(&proof)))
    }

    /// Checks the server's final message, which must prove that it knows the secret too.
    pub fn verify_server(&mut self, last: &[u8]) -> Result<(), ScramError> {
        let ClientStage::Proven { server, auth_message } = std::mem::replace(&mut self.state, ClientStage::Done) else {
            return Err(ScramError::Malformed);
        };
        let signature = decode_utf8(last)?
            .strip_prefix("v=")
            .ok_or(ScramError::ServerSignature)?;
        let expected = hmac_sha256(&server, auth_message.as_bytes());
        if bool::from(decode_base64(signature)?.ct_eq(&expected)) {
            Ok(())
        } else {
            Err(ScramError::ServerSignature)
        }
    }
}
