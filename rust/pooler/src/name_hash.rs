//! Hashes the names in SQL, so that a statement can keep them cheaply.

use crate::lexer::Token;

/// The hash of a name, in any case. Names that are not ASCII count as one, as in `routines`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NameHash(u32);

impl NameHash {
    pub fn new(name: &[u8]) -> Self {
        let mix = |hash: u32, byte: &u8| hash.wrapping_mul(31).wrapping_add(u32::from(*byte | 0x20));
        Self(if name.is_ascii() {
            name.iter().take(63).fold(0, mix)
        } else {
            0
        })
    }
}

/// The hashes of all names and key words.
pub fn hash_names<'a>(words: &'a [Token]) -> impl Iterator<Item = NameHash> + 'a {
    words.iter().filter_map(|word| match word {
        Token::Word(name) => Some(NameHash::new(name)),
        Token::Quoted(name) => Some(NameHash::new(name)),
        _ => None,
    })
}
