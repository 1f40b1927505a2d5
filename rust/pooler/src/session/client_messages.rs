//! Classifies a client's messages: which statements are in flight, and what they can do.

use super::bound_set_config::{with_types, with_values};
use super::{
    commits, prepared, queried, Effect, FromClient, Listening, Naming, Object, Pin, Rc, Running,
    Said, Session, Statement, Step, Text, Touch, Values,
};
use crate::statement::set_config::Argument;

/// The server's parameters that decide how SQL is split into tokens. Cached, because they are
/// needed for each statement and rarely change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    pub standard_strings: bool,
    /// False for an encoding in which a character's second byte may look like a quote or backslash.
    /// Then only ASCII can be read (see `reads`).
    pub is_possible: bool,
}

impl Reading {
    pub fn of(reported: &Values) -> Self {
        const AMBIGUOUS: [&[u8]; 7] = [
            b"SJIS",
            b"SHIFT_JIS_2004",
            b"BIG5",
            b"GBK",
            b"UHC",
            b"GB18030",
            b"JOHAB",
        ];
        let reported = |name: &[u8]| reported.get(name).map(Vec::as_slice);
        let encoding = reported(b"client_encoding");
        Self {
            standard_strings: reported(b"standard_conforming_strings") != Some(b"off"),
            // This holds on a standby too: it may be promoted before it runs the statement.
            is_possible: !encoding.is_some_and(|found| AMBIGUOUS.contains(&found)),
        }
    }

    /// Whether this SQL can be read. ASCII is the same in every encoding.
    pub(super) fn reads(self, sql: &[u8]) -> bool {
        self.is_possible || sql.is_ascii()
    }

    fn changes_by(self, said: &Said) -> bool {
        match said {
            Said::Set { name, value } | Said::SetLocal { name, value } => {
                self.changes_with(name, value.as_deref())
            }
            Said::SetConfig(calls) => calls.arguments().any(|(name, value)| match value {
                Argument::Text(value) => self.changes_with(name, Some(value)),
                Argument::Null => self.changes_with(name, None),
                _ => matches!(name, b"standard_conforming_strings" | b"client_encoding"),
            }),
            _ => false,
        }
    }

    /// Whether this setting may change how later SQL must be read.
    fn changes_with(self, name: &[u8], value: Option<&[u8]>) -> bool {
        const ON: [&[u8]; 6] = [b"on", b"true", b"t", b"yes", b"y", b"1"];
        const PLAIN: [&[u8]; 6] = [
            b"utf8",
            b"unicode",
            b"sqlascii",
            b"latin1",
            b"latin9",
            b"win1252",
        ];
        let small = |value: &[u8]| {
            let letters = value.iter().filter(|byte| byte.is_ascii_alphanumeric());
            letters.map(u8::to_ascii_lowercase).collect::<Vec<_>>()
        };
        let is_one_of =
            |known: &[&[u8]]| value.is_some_and(|value| known.contains(&&*small(value)));
        match name {
            b"standard_conforming_strings" => is_one_of(&ON) != self.standard_strings,
            b"client_encoding" => value.is_some() && self.is_possible && !is_one_of(&PLAIN),
            _ => false,
        }
    }
}

/// The large-object functions, which libpq calls by OID (`FunctionCall`). They leave no session
/// state.
///
/// Source: `pg_proc.dat`; libpq's `fe-lobj.c`.
const LARGE_OBJECTS: [u32; 13] = [
    715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172,
];

impl Default for Reading {
    fn default() -> Self {
        Self::of(&Values::new())
    }
}

impl Session {
    /// Records a message as in flight, and returns what it can do to the database.
    pub(super) fn note(&mut self, message: &FromClient) -> Effect {
        match *message {
            FromClient::Query(sql) => {
                let text = self.read(sql);
                if opens_first(&text.statements) {
                    self.unit.on_begin_sent();
                }
                self.on_running(Step::Query, text)
            }
            FromClient::Parse(parse) => {
                let text = self.read_prepared(parse.sql, parse.types);
                self.naming
                    .push_back(Naming::Parse(parse.name.into(), text));
                Effect::ReadOnly
            }
            FromClient::Bind(bind) => {
                let text = with_values(self.statement(bind.statement), bind.values);
                self.portals.insert(bind.portal, text);
                Effect::ReadOnly
            }
            FromClient::Execute { portal, .. } => {
                let text = self.execute_portal(portal);
                self.on_running(Step::Execute, text.unwrap_or_else(|| alone(Said::Other)))
            }
            FromClient::Close(object) => {
                self.naming.push_back(match object {
                    Object::Statement(name) => Naming::Close(name.into()),
                    Object::Portal(name) => {
                        self.portals.remove(name);
                        Naming::OfPortal
                    }
                });
                Effect::ReadOnly
            }
            FromClient::FunctionCall(call) => {
                let said = if LARGE_OBJECTS.contains(&call.oid) {
                    Said::Other
                } else {
                    // It could be any function, such as `set_config`.
                    Said::Pins(Pin::Unreadable)
                };
                self.on_running(Step::FunctionCall, alone(said))
            }
            _ => Effect::ReadOnly,
        }
    }

    pub(super) fn statement(&self, name: &[u8]) -> Rc<Text> {
        let mut before = self.naming.iter().rev();
        let last = before.find_map(|naming| match naming {
            Naming::Parse(found, text) if **found == *name => Some(Some(text)),
            Naming::Close(found) if **found == *name => Some(None),
            _ => None,
        });
        match last {
            Some(Some(text)) => Rc::clone(text),
            // If an error skips the Close, the server still has the statement, and it may be a SET.
            Some(None) => unreadable(),
            // An unknown name can only come from SQL PREPARE, which has already pinned the client.
            None => {
                let found = self.statements.get(name).map(Rc::clone);
                found.unwrap_or_else(|| alone(Said::Other))
            }
        }
    }

    pub(super) fn read(&self, sql: &[u8]) -> Rc<Text> {
        match queried(sql, self.reading.standard_strings) {
            Ok(text) if self.reading.reads(sql) => text,
            _ => unreadable(),
        }
    }

    pub(super) fn read_prepared(&self, sql: &[u8], types: &[u8]) -> Rc<Text> {
        match prepared(sql, self.reading.standard_strings) {
            Ok(text) if self.reading.reads(sql) => with_types(text, types),
            _ => unreadable(),
        }
    }

    fn on_running(&mut self, step: Step, text: Rc<Text>) -> Effect {
        let mut effect = Effect::ReadOnly;
        self.note_calls(&text);
        let before = self.pins;
        for statement in &text.statements {
            match &statement.said {
                Said::Pins(pin) => {
                    self.pins.insert(*pin);
                    // The statement may fail, or its object may end with the transaction.
                    self.doubt(*pin);
                }
                // A client that listens on its own server keeps all its channels there.
                Said::Listen(_) if self.may_listen_itself() => self.listens_itself(),
                Said::Listen(channel) => {
                    let listening = self.listening.get_or_insert_default();
                    listening.on_sent(channel.clone());
                }
                Said::Notify => self.on_listening(Listening::on_notify_sent),
                // Pipelined SQL after it may already be classified, and the server may read it
                // differently.
                said if said
                    .parts()
                    .iter()
                    .any(|part| self.reading.changes_by(part)) =>
                {
                    self.pins.insert(Pin::Setting);
                }
                Said::Touches(touch @ Touch::Database(_)) => {
                    self.touched.get_or_insert_default().add(touch);
                }
                Said::Rollback => self.unit.on_rollback_sent(),
                said if commits(said) => {
                    self.unit.on_commit_sent();
                    self.on_listening(Listening::on_commit_sent);
                }
                _ => (),
            }
            effect = effect.max(statement.effect);
        }
        self.running.push_back(Running {
            step,
            text,
            done: 0,
            pins: self.pins.without(before),
            row: None,
        });
        effect
    }
}

/// Whether these statements open a transaction before any of them can write.
fn opens_first(all: &[Statement]) -> bool {
    let first = all
        .iter()
        .find(|one| one.said == Said::Begin || one.effect == Effect::MayWrite);
    first.is_some_and(|one| one.said == Said::Begin)
}

/// Wraps a single statement that may write.
fn alone(said: Said) -> Rc<Text> {
    Rc::new(Text::of_one(said, Effect::MayWrite))
}

fn unreadable() -> Rc<Text> {
    alone(Said::Pins(Pin::Unreadable))
}
