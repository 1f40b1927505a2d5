//! Follows `SELECT set_config(…)` through Parse, Bind and the server's row.
//!
//! `statement::set_config` has the rules. Wherever they can't be met, the client is pinned.

use std::rc::Rc;

use flightmode_wire::row::parse_data_row;

use super::Session;
use crate::statement::set_config::{BindValue, SetConfigCalls};
use crate::statement::{Pin, StatementKind};
use crate::statement_cache::ClassifiedSql;

/// Classifies a prepared statement again, now that the types of its Parse are known.
pub(super) fn classify_with_types(text: Rc<ClassifiedSql>, types: &[u8]) -> Rc<ClassifiedSql> {
    reclassify(text, |calls| {
        (!calls.accepts_types(types)).then_some(StatementKind::Pins(Pin::Setting))
    })
}

/// Classifies a prepared statement again, now that the values of its Bind are known.
pub(super) fn classify_with_values(text: Rc<ClassifiedSql>, values: &[u8]) -> Rc<ClassifiedSql> {
    reclassify(text, |calls| {
        Some(calls.bind_parameters(&read_bind_parameters(values).unwrap_or_default()))
    })
}

fn reclassify(text: Rc<ClassifiedSql>, again: impl Fn(&SetConfigCalls) -> Option<StatementKind>) -> Rc<ClassifiedSql> {
    let [statement] = &text.statements[..] else {
        return text;
    };
    let StatementKind::SetConfig(calls) = &statement.said else {
        return text;
    };
    match again(calls) {
        Some(said) => Rc::new(ClassifiedSql::from_statement(said, statement.effect)),
        None => text,
    }
}

impl Session {
    /// The statement of a portal that is about to be executed. Marks a `set_config` as resumed for
    /// the next Execute, as after a row limit.
    pub(super) fn portal_statement(&mut self, portal: &[u8]) -> Option<Rc<ClassifiedSql>> {
        let text = Rc::clone(self.portals.get(portal)?);
        let resumed = reclassify(Rc::clone(&text), |calls| {
            let mut calls = calls.clone();
            calls.is_resumed = true;
            Some(StatementKind::SetConfig(calls))
        });
        if !Rc::ptr_eq(&resumed, &text) {
            self.portals.insert(portal, resumed);
        }
        Some(text)
    }

    /// Whether the server is answering a `set_config`, so that its row must be read.
    pub(super) fn awaits_row(&self) -> bool {
        let next = self.running.front().and_then(|one| one.remaining().first());
        next.is_some_and(|statement| matches!(statement.said, StatementKind::SetConfig(_)))
    }

    /// Keeps the row of a `set_config` until its statement completes.
    pub(super) fn on_row(&mut self, row: &[u8]) {
        if let (true, Some(running)) = (self.awaits_row(), self.running.front_mut()) {
            running.row = Some(row.into());
        }
    }

    /// Records what a completed `set_config` has set. Pins the client if there was no row, or if
    /// the row was too long to be kept.
    pub(super) fn on_set_config(&mut self, calls: &SetConfigCalls) {
        let row = self.running.front_mut().and_then(|one| one.row.take());
        if row.is_none() && calls.is_resumed {
            return;
        }
        let columns = row.as_deref().and_then(parse_data_row);
        let settings = columns.and_then(|columns| calls.settings_from_row(&columns));
        for said in settings.unwrap_or_else(|| vec![StatementKind::Pins(Pin::Setting)]) {
            self.on_set(said);
        }
    }
}

/// Reads the formats and values of a Bind. No format means text; a single one applies to all.
fn read_bind_parameters(bind: &[u8]) -> Option<Vec<BindValue<'_>>> {
    let (count, rest) = bind.split_first_chunk()?;
    let (formats, rest) = rest.split_at_checked(2 * usize::from(u16::from_be_bytes(*count)))?;
    let mut formats = formats.as_chunks::<2>().0.iter().cycle();
    let parameter = |bytes| BindValue {
        bytes,
        is_binary: formats.next().is_some_and(|format| *format != [0, 0]),
    };
    // The values have the layout of a row.
    Some(parse_data_row(rest)?.into_iter().map(parameter).collect())
}
