//! A sealed range of WAL, as it is sent and stored. No piece crosses the end of a segment.

use std::io;

use crate::{Lsn, invalid_data};

/// The most WAL in one piece.
pub const MOST_WAL_BYTES: usize = 256 << 10;
/// The most bytes of an encoded piece. WAL that does not compress grows a little.
pub const MOST_BYTES: usize = 2 * MOST_WAL_BYTES;

pub type Salt = [u8; 16];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    pub start: Lsn,
    /// How many bytes of WAL it holds.
    pub length: u32,
    /// Chooses the key. Each connection has its own.
    pub salt: Salt,
    pub sealed: Vec<u8>,
}

/// The end of the witness's newest log, which a sender compares with its own WAL.
#[derive(Debug, PartialEq, Eq)]
pub struct LastPiece {
    pub header_text: String,
    pub piece: Piece,
}

impl Piece {
    pub fn end(&self) -> Lsn {
        self.start + u64::from(self.length)
    }

    pub fn encode(&self) -> Vec<u8> {
        let (start, length) = (self.start.to_be_bytes(), self.length.to_be_bytes());
        [&start[..], &length, &self.salt, &self.sealed].concat()
    }

    pub fn parse(bytes: &[u8]) -> io::Result<Self> {
        let split = || {
            let (start, rest) = bytes.split_first_chunk()?;
            let (length, rest) = rest.split_first_chunk()?;
            let (salt, sealed) = rest.split_first_chunk()?;
            let (start, length) = (Lsn::from_be_bytes(*start), u32::from_be_bytes(*length));
            let fits = (1..=MOST_WAL_BYTES).contains(&(length as usize)) && bytes.len() <= MOST_BYTES;
            (fits && start < 1 << 63).then(|| Self {
                start,
                length,
                salt: *salt,
                sealed: sealed.to_vec(),
            })
        };
        split().ok_or_else(|| invalid_data("a piece of WAL is malformed"))
    }
}
