//! A hash map for keys that the proxy has assigned itself.
//!
//! No client chooses these keys, so the hash need not resist collision attacks. One multiplication
//! spreads them well enough.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map from the id of a client, server or statement.
pub type IdMap<K, V> = HashMap<K, V, BuildHasherDefault<IdHasher>>;

/// The multiplicative hasher.
#[derive(Clone, Copy, Debug, Default)]
pub struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        // The map uses both the high and the low bits, but only a product's high bits are well
        // mixed.
        self.0 ^ (self.0 >> 32)
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // The golden ratio in 64 bits.
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_are_spread_in_the_high_and_in_the_low_bits() {
        let hash = |number: u64| {
            let mut spread = IdHasher::default();
            spread.write_u64(number);
            spread.finish()
        };
        for step in [1, 128, 1 << 20] {
            let distinct = |part: fn(u64) -> u64| {
                let parts = (0..128).map(|number| part(hash(number * step)));
                parts.collect::<std::collections::BTreeSet<_>>().len()
            };
            assert!(distinct(|hash| hash >> 57) > 64);
            assert!(distinct(|hash| hash & 0x7f) > 64);
        }
    }
}
