//! The server side of SCRAM: a client logs in to the proxy.

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use super::keys::{KEY, decode_base64, decode_key, encode_base64, hmac_sha256, xor};
use super::{ChannelBinding, KeyPair, PLAIN, PLUS, ScramError, ScramVerifier, decode_utf8, is_nonce, read_attribute};

enum ServerStage {
    First,
    Challenged {
        input: Vec<u8>,
        auth_front: String,
        nonce: String,
    },
    Done,
}

/// The result of a successful exchange.
#[derive(Debug)]
pub struct VerifiedLogin {
    /// The final message to the client, which proves that this side knows the secret too.
    pub last: String,
    /// The client's keys, with which the proxy can log in to a server as this client.
    pub keys: KeyPair,
}

/// One exchange.
pub struct ScramServer {
    secret: ScramVerifier,
    binding: ChannelBinding,
    nonce: String,
    state: ServerStage,
}

impl ScramServer {
    /// The mechanisms to offer. PLUS comes first, and only if the channel can be bound.
    pub fn mechanisms(binding: &ChannelBinding) -> &'static [&'static str] {
        match binding {
            ChannelBinding::EndPoint(_) => &[PLUS, PLAIN],
            ChannelBinding::Impossible | ChannelBinding::Unused => &[PLAIN],
        }
    }

    /// Begins an exchange. `nonce` is this side's half: fresh, printable and without a comma.
    pub fn new(secret: ScramVerifier, binding: ChannelBinding, nonce: &str) -> Result<Self, ScramError> {
        if !is_nonce(nonce) {
            return Err(ScramError::Nonce);
        }
        Ok(Self {
            secret,
            binding,
            nonce: nonce.to_owned(),
            state: ServerStage::First,
        })
    }

    /// Answers the client's first message with a challenge.
    pub fn build_challenge(&mut self, mechanism: &[u8], first: &[u8]) -> Result<String, ScramError> {
        if !matches!(self.state, ServerStage::First) {
            return Err(ScramError::Malformed);
        }
        self.state = ServerStage::Done;
        let first = decode_utf8(first)?;
        let (flag, rest) = first.split_once(',').ok_or(ScramError::Malformed)?;
        let input = self.expected_binding(mechanism, flag)?;
        // An authorisation name is not supported, as in Postgres.
        let bare = rest.strip_prefix(',').ok_or(ScramError::Malformed)?;
        let (_name, rest) = read_attribute(bare, "n=")?;
        let (nonce, _) = read_attribute(rest, "r=")?;
        if !is_nonce(nonce) {
            return Err(ScramError::Nonce);
        }
        let nonce = format!("{nonce}{}", self.nonce);
        let challenge = format!(
            "r={nonce},s={},i={}",
            encode_base64(&self.secret.salt),
            self.secret.iterations
        );
        self.state = ServerStage::Challenged {
            input,
            auth_front: format!("{bare},{challenge}"),
            nonce,
        };
        Ok(challenge)
    }

    /// Checks the client's proof. Returns the final message and the client's keys.
    pub fn verify_proof(&mut self, last: &[u8]) -> Result<VerifiedLogin, ScramError> {
        let ServerStage::Challenged {
            input,
            auth_front,
            nonce,
        } = std::mem::replace(&mut self.state, ServerStage::Done)
        else {
            return Err(ScramError::Malformed);
        };
        let (without_proof, proof) = decode_utf8(last)?.rsplit_once(",p=").ok_or(ScramError::Malformed)?;
        let (bound, rest) = read_attribute(without_proof, "c=")?;
        let (answered, _) = read_attribute(rest, "r=")?;
        if !bool::from(decode_base64(bound)?.ct_eq(&input)) {
            return Err(ScramError::Binding);
        }
        if answered != nonce {
            return Err(ScramError::Nonce);
        }
        let auth_message = format!("{auth_front},{without_proof}");
        let proof = decode_key(proof)?;
        let proves = |(stored, server): ([u8; KEY], [u8; KEY])| {
            let client = xor(proof, &hmac_sha256(&stored, auth_message.as_bytes()));
            let found: [u8; KEY] = Sha256::digest(client).into();
            bool::from(found.ct_eq(&stored)).then(|| KeyPair { client, server })
        };
        let first = (self.secret.stored, self.secret.server);
        // Always check two, so that the time does not reveal who has a second password.
        let keys = proves(first).or(proves(self.secret.second.unwrap_or(first)));
        // A user that does not exist fails here, after as much time as a real one.
        let keys = keys.filter(|_| !self.secret.is_mock);
        let keys = keys.ok_or(ScramError::Proof)?;
        let signature = hmac_sha256(&keys.server, auth_message.as_bytes());
        Ok(VerifiedLogin {
            last: format!("v={}", encode_base64(&signature)),
            keys,
        })
    }

    /// What the client must repeat in `c=`, after its flag.
    fn expected_binding(&self, mechanism: &[u8], flag: &str) -> Result<Vec<u8>, ScramError> {
        let can_bind = matches!(self.binding, ChannelBinding::EndPoint(_));
        match (mechanism == PLUS.as_bytes(), flag) {
            (true, "p=tls-server-end-point") if can_bind => Ok(self.binding.cbind_input()),
            (true, flag) if can_bind && flag.starts_with("p=") => Err(ScramError::Binding),
            (true, _) => Err(ScramError::Mechanism),
            (false, _) if mechanism != PLAIN.as_bytes() => Err(ScramError::Mechanism),
            (false, "n") => Ok(ChannelBinding::Impossible.cbind_input()),
            (false, "y") if can_bind => Err(ScramError::Downgrade),
            (false, "y") => Ok(ChannelBinding::Unused.cbind_input()),
            (false, _) => Err(ScramError::Malformed),
        }
    }
}
