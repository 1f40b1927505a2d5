//! Pins a client that has called a function which leaves state in the session (see `routines`).

use std::collections::BTreeSet;
use std::rc::Rc;

use super::{ClassifiedSql, Pin, ReleaseMode, Session};
use crate::routines::Routines;

/// A client that calls more different functions without a pause is pinned.
const MOST: usize = 1024;

/// The functions that a client has called on its server, and that were not looked up yet.
#[derive(Debug, Default)]
pub struct CalledFunctions(BTreeSet<Rc<[u8]>>);

impl Session {
    pub(super) fn record_calls(&mut self, text: &ClassifiedSql) {
        if text.calls.is_empty() {
            return;
        }
        let CalledFunctions(all) = &mut **self.called.get_or_insert_default();
        if all.len() < MOST {
            all.extend(text.calls.iter().cloned());
        } else if self.mode == ReleaseMode::Transaction {
            self.pins.insert(Pin::Function);
        }
    }

    /// Whether the server may have state from a function, so that no other client may get it yet.
    pub fn has_unchecked_calls(&self) -> bool {
        self.called.is_some()
    }

    pub fn called_functions(&self) -> impl Iterator<Item = &Rc<[u8]>> {
        self.called.iter().flat_map(|called| &called.0)
    }

    /// Pins the client for the functions that it has called. The server is asked later whether a
    /// lock or a temporary table is really left.
    pub fn pin_for_calls(&mut self, routines: &Routines) {
        let called = self.called.take().unwrap_or_default();
        for pin in called.0.iter().flat_map(|name| routines.pins_for_call(name)) {
            self.pins.insert(pin);
            self.schedule_pin_check(pin);
        }
    }

    /// Pins the client for a reason that only the caller knows.
    pub fn add_pin(&mut self, pin: Pin) {
        self.pins.insert(pin);
    }
}
