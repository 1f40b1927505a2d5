//! Shares one copy of the reported parameters among servers that have the same values.
//!
//! Each checkout compares the server's parameters with those that the client knows. Comparing
//! pointers is free. Comparing two equal maps costs more than the rest of the checkout.

use std::cell::RefCell;
use std::rc::Rc;

use flightmode_pooler::guc::SettingValues;

/// How many different sets are kept. Beyond that, the oldest is no longer shared.
const MOST: usize = 16;

/// The distinct sets of values in one pool.
#[derive(Default)]
pub struct ParameterSets {
    known: RefCell<Vec<Rc<SettingValues>>>,
}

impl ParameterSets {
    /// Returns the shared copy of these values.
    pub fn intern(&self, values: &Rc<SettingValues>) -> Rc<SettingValues> {
        let mut known = self.known.borrow_mut();
        if let Some(found) = known.iter().find(|found| *found == values) {
            return Rc::clone(found);
        }
        if known.len() >= MOST {
            known.remove(0);
        }
        known.push(Rc::clone(values));
        Rc::clone(values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(name: &str) -> Rc<SettingValues> {
        Rc::new([(b"application_name".to_vec(), name.into())].into())
    }

    #[test]
    fn who_says_the_same_shares_it_and_the_oldest_is_forgotten() {
        let variants = ParameterSets::default();
        let first = variants.intern(&values("a"));
        assert!(Rc::ptr_eq(&first, &variants.intern(&values("a"))));
        assert!(!Rc::ptr_eq(&first, &variants.intern(&values("b"))));
        for number in 0..MOST {
            variants.intern(&values(&number.to_string()));
        }
        assert!(!Rc::ptr_eq(&first, &variants.intern(&values("a"))));
        assert_eq!(variants.known.borrow().len(), MOST);
    }
}
