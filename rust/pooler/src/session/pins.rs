//! A set of pins in two bytes. Each client has several such sets, and they are nearly always empty.

use crate::statement::Pin;

const ALL: [Pin; 9] = [
    Pin::Temporary,
    Pin::AdvisoryLock,
    Pin::HeldCursor,
    Pin::SqlPrepare,
    Pin::Setting,
    Pin::Library,
    Pin::Listen,
    Pin::Unreadable,
    Pin::Function,
];

/// A set of pins, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinSet(u16);

fn pin_bit(pin: Pin) -> u16 {
    1 << pin as u8
}

impl PinSet {
    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn contains(self, pin: Pin) -> bool {
        self.0 & pin_bit(pin) != 0
    }

    pub fn insert(&mut self, pin: Pin) {
        self.0 |= pin_bit(pin);
    }

    pub fn remove(&mut self, pin: Pin) {
        self.0 &= !pin_bit(pin);
    }

    pub fn set(&mut self, pin: Pin, is_in: bool) {
        self.0 = self.0 & !pin_bit(pin) | (u16::from(is_in) * pin_bit(pin));
    }

    pub fn extend(&mut self, others: Self) {
        self.0 |= others.0;
    }

    pub fn difference(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    /// The pins that are in both sets.
    pub fn intersection(self, others: Self) -> Self {
        Self(self.0 & others.0)
    }

    pub fn iter(self) -> impl Iterator<Item = Pin> {
        ALL.into_iter().filter(move |pin| self.contains(*pin))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pin_has_its_place() {
        for (at, pin) in ALL.into_iter().enumerate() {
            assert_eq!(pin as usize, at);
            let mut pins = PinSet::default();
            pins.insert(pin);
            assert_eq!(pins.iter().collect::<Vec<_>>(), [pin]);
            let mut more = PinSet::default();
            more.extend(pins);
            pins.remove(pin);
            assert!(pins.is_empty() && more.contains(pin));
        }
    }
}
