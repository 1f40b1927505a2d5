//! Checks the order of the packets before a login, and decides the answer to each.
//!
//! A client may request TLS once and GSS encryption once. Anything more invites attacks: loops of
//! requests (CVE-2026-6479), or bytes that a man in the middle puts before the handshake, so that
//! they are read as if they were encrypted (CVE-2021-3935).
//!
//! Rules: each request is allowed once. The buffer must be empty when TLS begins. Inside TLS, only
//! a cancel request or the startup packet may follow.

use crate::startup::{CancelKey, StartupMessage, StartupPacket, TLS_FIRST_BYTE};

/// What this side offers before the login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EncryptionOffer {
    /// There is a certificate.
    pub tls: bool,
    /// Without TLS, only requests for encryption are accepted.
    pub tls_only: bool,
}

/// What the caller must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandshakeStep<'a> {
    /// Answer `N` and read the next packet.
    Refuse,
    /// Answer `S` and start TLS.
    AcceptTls,
    /// Forward a cancel and close.
    Cancel(CancelKey),
    /// Go on to the login.
    Login(StartupMessage<'a>),
}

/// Why a connection is refused before its login. The text goes to the client and the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A second request of a kind, or one after TLS began.
    #[error("encryption was requested twice")]
    AskedAgain,
    /// Bytes between the request and the handshake.
    #[error("received unencrypted data after SSL request")]
    BytesBeforeTls,
    /// TLS is required, and the client has not requested it.
    #[error("connection requires TLS; add sslmode=require")]
    PlainText,
    /// The client began direct TLS, and there is no certificate.
    #[error("direct TLS is not available")]
    NoTls,
    /// Direct TLS is only safe when the handshake names the protocol.
    #[error("direct TLS needs the ALPN protocol \"postgresql\"")]
    NoAlpn,
}

/// The state of a connection before its login.
#[derive(Clone, Copy, Debug)]
pub struct Handshake {
    offer: EncryptionOffer,
    asked_ssl: bool,
    asked_gss: bool,
    in_tls: bool,
}

impl Handshake {
    /// A fresh connection.
    pub fn new(offer: EncryptionOffer) -> Self {
        Self {
            offer,
            asked_ssl: false,
            asked_gss: false,
            in_tls: false,
        }
    }

    /// Whether the connection's first byte begins a TLS handshake. An error if TLS is not offered.
    pub fn is_direct_tls(&self, first_byte: u8) -> Result<bool, HandshakeError> {
        let fresh = !(self.asked_ssl || self.asked_gss || self.in_tls);
        match (fresh && first_byte == TLS_FIRST_BYTE, self.offer.tls) {
            (true, false) => Err(HandshakeError::NoTls),
            (direct, _) => Ok(direct),
        }
    }

    /// Records a handshake that followed an `SSLRequest`.
    pub fn on_tls_done(&mut self) {
        self.in_tls = true;
    }

    /// Records a direct handshake, whose negotiated protocol is `alpn`.
    pub fn on_direct_tls_done(&mut self, alpn: Option<&[u8]>) -> Result<(), HandshakeError> {
        if alpn == Some(b"postgresql") {
            self.in_tls = true;
            Ok(())
        } else {
            Err(HandshakeError::NoAlpn)
        }
    }

    /// Handles a packet. `more` is the number of buffered bytes after it.
    pub fn on_packet<'a>(
        &mut self,
        opening: StartupPacket<'a>,
        more: usize,
    ) -> Result<HandshakeStep<'a>, HandshakeError> {
        match opening {
            StartupPacket::Ssl => self.on_ssl_request(more),
            StartupPacket::Gss => self.on_gss_request(more),
            _ if self.offer.tls_only && !self.in_tls => Err(HandshakeError::PlainText),
            StartupPacket::Cancel(key) => Ok(HandshakeStep::Cancel(key)),
            StartupPacket::Startup(startup) => Ok(HandshakeStep::Login(startup)),
        }
    }

    fn on_ssl_request<'a>(&mut self, more: usize) -> Result<HandshakeStep<'a>, HandshakeError> {
        if self.asked_ssl || self.in_tls {
            return Err(HandshakeError::AskedAgain);
        }
        if more > 0 {
            return Err(HandshakeError::BytesBeforeTls);
        }
        self.asked_ssl = true;
        Ok(if self.offer.tls {
            HandshakeStep::AcceptTls
        } else {
            HandshakeStep::Refuse
        })
    }

    fn on_gss_request<'a>(&mut self, more: usize) -> Result<HandshakeStep<'a>, HandshakeError> {
        if self.asked_gss || self.in_tls {
            return Err(HandshakeError::AskedAgain);
        }
        if more > 0 {
            return Err(HandshakeError::BytesBeforeTls);
        }
        self.asked_gss = true;
        Ok(HandshakeStep::Refuse)
    }
}
