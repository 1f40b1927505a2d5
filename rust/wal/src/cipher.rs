//! Compresses and encrypts WAL.
//!
//! A piece is bound to its log's header, its position and its length. So a witness can withhold
//! WAL, but it can't read, forge or move any.

use std::io;
use std::num::NonZeroU32;
use std::path::Path;

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hkdf, pbkdf2};

use crate::header::format_lsn;
use crate::piece::{Piece, Salt};
use crate::{Lsn, invalid_data, with_subject};

/// Slows down a witness that guesses a passphrase which a person has chosen.
const ROUNDS: NonZeroU32 = NonZeroU32::new(50_000).unwrap();

/// The secret of one log.
pub struct LogSecret(hkdf::Prk);

impl LogSecret {
    pub fn derive(secret: &[u8], header: &[u8]) -> Self {
        let salt = digest::digest(&digest::SHA256, &[b"flightmode wal 1\n", header].concat());
        let mut key = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ROUNDS, salt.as_ref(), secret, &mut key);
        Self(hkdf::Prk::new_less_safe(hkdf::HKDF_SHA256, &key))
    }

    fn derive_key(&self, salt: &Salt) -> LessSafeKey {
        let info = [&salt[..]];
        let material = (self.0.expand(&info, &CHACHA20_POLY1305)).expect("a key is short enough for HKDF");
        LessSafeKey::new(UnboundKey::from(material))
    }

    /// Returns a sealer with a fresh key.
    pub fn create_sealer(&self) -> io::Result<Sealer> {
        let mut salt = Salt::default();
        (SystemRandom::new().fill(&mut salt)).map_err(|_| io::Error::other("no random numbers"))?;
        let key = self.derive_key(&salt);
        Ok(Sealer { salt, key, end: 0 })
    }

    /// Returns the WAL of a piece.
    pub fn open(&self, piece: &Piece) -> io::Result<Vec<u8>> {
        let (key, mut sealed) = (self.derive_key(&piece.salt), piece.sealed.clone());
        let packed = key.open_in_place(build_nonce(piece.start, piece.length), Aad::empty(), &mut sealed);
        let wal = (packed.ok()).and_then(|packed| lz4_flex::block::decompress(packed, piece.length as usize).ok());
        wal.filter(|wal| wal.len() == piece.length as usize).ok_or_else(|| {
            let at = format_lsn(piece.start);
            invalid_data(format!("the WAL at {at} has another secret, or was changed"))
        })
    }
}

pub struct Sealer {
    salt: Salt,
    key: LessSafeKey,
    end: Lsn,
}

impl Sealer {
    pub fn seal(&mut self, start: Lsn, wal: &[u8]) -> Piece {
        assert!(start >= self.end, "a position is a nonce, and must not repeat");
        let (length, mut sealed) = (wal.len() as u32, lz4_flex::block::compress(wal));
        self.end = start + u64::from(length);
        (self.key)
            .seal_in_place_append_tag(build_nonce(start, length), Aad::empty(), &mut sealed)
            .expect("a piece is short enough for the cipher");
        Piece {
            start,
            length,
            salt: self.salt,
            sealed,
        }
    }
}

fn build_nonce(start: Lsn, length: u32) -> Nonce {
    let mut nonce = [0; 12];
    nonce[..8].copy_from_slice(&start.to_be_bytes());
    nonce[8..].copy_from_slice(&length.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Reads a secret, without what an editor puts around it.
pub fn read_secret(path: &Path) -> io::Result<Vec<u8>> {
    let text = std::fs::read(path).map_err(with_subject(path.display()))?;
    let secret = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text).trim_ascii();
    if secret.is_empty() {
        return Err(invalid_data(format!("{} is empty", path.display())));
    }
    Ok(secret.to_vec())
}
