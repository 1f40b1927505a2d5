//! Follows `SELECT set_config(…)` through Parse, Bind and the server's row.
//!
//! `statement::set_config` has the rules. Wherever they can't be met, the client is pinned.

use std::rc::Rc;

use super::Session;
use crate::statement::set_config::{Calls, Parameter};
use crate::statement::{Pin, Said};
use crate::statement_cache::Text;

/// Classifies a prepared statement again, now that the types of its Parse are known.
pub(super) fn with_types(text: Rc<Text>, types: &[u8]) -> Rc<Text> {
    reclassified(text, |calls| {
        (!calls.accepts(types)).then_some(Said::Pins(Pin::Setting))
    })
}

/// Classifies a prepared statement again, now that the values of its Bind are known.
pub(super) fn with_values(text: Rc<Text>, values: &[u8]) -> Rc<Text> {
    reclassified(text, |calls| {
        Some(calls.bind(&parameters(values).unwrap_or_default()))
    })
}

fn reclassified(text: Rc<Text>, again: impl Fn(&Calls) -> Option<Said>) -> Rc<Text> {
    let [statement] = &text.statements[..] else {
        return text;
    };
    let Said::SetConfig(calls) = &statement.said else {
        return text;
    };
    match again(calls) {
        Some(said) => Rc::new(Text::of_one(said, statement.effect)),
        None => text,
    }
}

impl Session {
    /// The statement of a portal that is about to be executed. Marks a `set_config` as resumed for
    /// the next Execute, as after a row limit.
    pub(super) fn execute_portal(&mut self, portal: &[u8]) -> Option<Rc<Text>> {
        let text = Rc::clone(self.portals.get(portal)?);
        let resumed = reclassified(Rc::clone(&text), |calls| {
            let mut calls = calls.clone();
            calls.is_resumed = true;
            Some(Said::SetConfig(calls))
        });
        if !Rc::ptr_eq(&resumed, &text) {
            self.portals.insert(portal, resumed);
        }
        Some(text)
    }

    /// Whether the server is answering a `set_config`, so that its row must be read.
    pub(super) fn awaits_row(&self) -> bool {
        let next = self.running.front().and_then(|one| one.left().first());
        next.is_some_and(|statement| matches!(statement.said, Said::SetConfig(_)))
    }

    /// Keeps the row of a `set_config` until its statement completes.
    pub(super) fn on_row(&mut self, row: &[u8]) {
        if let (true, Some(running)) = (self.awaits_row(), self.running.front_mut()) {
            running.row = Some(row.into());
        }
    }

    /// Records what a completed `set_config` has set. Pins the client if there was no row, or if
    /// the row was too long to be kept.
    pub(super) fn on_set_config(&mut self, calls: &Calls) {
        let row = self.running.front_mut().and_then(|one| one.row.take());
        if row.is_none() && calls.is_resumed {
            return;
        }
        let columns = row.as_deref().and_then(values);
        let settings = columns.and_then(|columns| calls.settings(&columns));
        for said in settings.unwrap_or_else(|| vec![Said::Pins(Pin::Setting)]) {
            self.on_set(said);
        }
    }
}

/// Reads the formats and values of a Bind. No format means text; a single one applies to all.
fn parameters(bind: &[u8]) -> Option<Vec<Parameter<'_>>> {
    let (count, rest) = bind.split_first_chunk()?;
    let (formats, rest) = rest.split_at_checked(2 * usize::from(u16::from_be_bytes(*count)))?;
    let mut formats = formats.chunks_exact(2).cycle();
    let parameter = |bytes| Parameter {
        bytes,
        is_binary: formats.next().is_some_and(|format| format != [0, 0]),
    };
    Some(values(rest)?.into_iter().map(parameter).collect())
}

/// Reads a count, then each value after its length, as in Bind and `DataRow`. `None` is NULL.
fn values(bytes: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let (count, mut rest) = bytes.split_first_chunk()?;
    let mut all = Vec::new();
    for _ in 0..u16::from_be_bytes(*count) {
        let (length, after) = rest.split_first_chunk()?;
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let (value, after) = after.split_at_checked(length.unwrap_or(0))?;
        all.push(length.map(|_| value));
        rest = after;
    }
    Some(all)
}
