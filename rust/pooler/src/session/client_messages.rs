//! Classifies a client's messages: which statements are in flight, and what they can do.

use super::bound_set_config::{classify_with_types, classify_with_values};
use super::{
    ClassifiedSql, Effect, FromClient, Invalidation, ListenState, PendingParseOrClose, Pin, Rc, RequestKind,
    RunningRequest, Session, SettingValues, Statement, StatementKind, StatementOrPortal, classify_parse,
    classify_query, is_commit,
};
use crate::statement::set_config::Argument;

/// The server's parameters that decide how SQL is split into tokens. Cached, because they are
/// needed for each statement and rarely change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LexerSettings {
    pub standard_strings: bool,
    /// False for an encoding in which a character's second byte may look like a quote or backslash.
    /// Then only ASCII can be read (see `can_tokenize`).
    pub is_possible: bool,
}

impl LexerSettings {
    pub fn from_reported(reported: &SettingValues) -> Self {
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
    pub(super) fn can_tokenize(self, sql: &[u8]) -> bool {
        self.is_possible || sql.is_ascii()
    }

    fn is_changed_by(self, said: &StatementKind) -> bool {
        match said {
            StatementKind::Set { name, value } | StatementKind::SetLocal { name, value } => {
                self.depends_on_setting(name, value.as_deref())
            }
            StatementKind::SetConfig(calls) => calls.arguments().any(|(name, value)| match value {
                Argument::Text(value) => self.depends_on_setting(name, Some(value)),
                Argument::Null => self.depends_on_setting(name, None),
                _ => matches!(name, b"standard_conforming_strings" | b"client_encoding"),
            }),
            _ => false,
        }
    }

    /// Whether this setting may change how later SQL must be read.
    fn depends_on_setting(self, name: &[u8], value: Option<&[u8]>) -> bool {
        const ON: [&[u8]; 6] = [b"on", b"true", b"t", b"yes", b"y", b"1"];
        const PLAIN: [&[u8]; 6] = [b"utf8", b"unicode", b"sqlascii", b"latin1", b"latin9", b"win1252"];
        let small = |value: &[u8]| {
            let letters = value.iter().filter(|byte| byte.is_ascii_alphanumeric());
            letters.map(u8::to_ascii_lowercase).collect::<Vec<_>>()
        };
        let is_one_of = |known: &[&[u8]]| value.is_some_and(|value| known.contains(&&*small(value)));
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
const LARGE_OBJECTS: [u32; 13] = [715, 952, 953, 954, 955, 956, 957, 958, 964, 1004, 3170, 3171, 3172];

impl Default for LexerSettings {
    fn default() -> Self {
        Self::from_reported(&SettingValues::new())
    }
}

impl Session {
    /// Records a message as in flight, and returns what it can do to the database.
    pub(super) fn track_message(&mut self, message: &FromClient) -> Effect {
        match *message {
            FromClient::Query(sql) => {
                let text = self.classify_query(sql);
                if begins_before_write(&text.statements) {
                    self.unit.on_begin_sent();
                }
                self.track_running(RequestKind::Query, text)
            }
            FromClient::Parse(parse) => {
                let text = self.classify_parse(parse.sql, parse.types);
                self.naming
                    .push_back(PendingParseOrClose::Parse(parse.name.into(), text));
                Effect::ReadOnly
            }
            FromClient::Bind(bind) => {
                let text = classify_with_values(self.find_statement(bind.statement), bind.values);
                self.portals.insert(bind.portal, text);
                Effect::ReadOnly
            }
            FromClient::Execute { portal, .. } => {
                let text = self.portal_statement(portal);
                self.track_running(
                    RequestKind::Execute,
                    text.unwrap_or_else(|| wrap_statement(StatementKind::Other)),
                )
            }
            FromClient::Close(object) => {
                self.naming.push_back(match object {
                    StatementOrPortal::Statement(name) => PendingParseOrClose::Close(name.into()),
                    StatementOrPortal::Portal(name) => {
                        self.portals.remove(name);
                        PendingParseOrClose::OfPortal
                    }
                });
                Effect::ReadOnly
            }
            FromClient::FunctionCall(call) => {
                let said = if LARGE_OBJECTS.contains(&call.oid) {
                    StatementKind::Other
                } else {
                    // It could be any function, such as `set_config`.
                    StatementKind::Pins(Pin::Function)
                };
                self.track_running(RequestKind::FunctionCall, wrap_statement(said))
            }
            _ => Effect::ReadOnly,
        }
    }

    pub(super) fn find_statement(&self, name: &[u8]) -> Rc<ClassifiedSql> {
        let mut before = self.naming.iter().rev();
        let last = before.find_map(|naming| match naming {
            PendingParseOrClose::Parse(found, text) if **found == *name => Some(Some(text)),
            PendingParseOrClose::Close(found) if **found == *name => Some(None),
            _ => None,
        });
        match last {
            Some(Some(text)) => Rc::clone(text),
            // If an error skips the Close, the server still has the statement, and it may be a SET.
            Some(None) => unreadable_sql(),
            // An unknown name can only come from SQL PREPARE, which has already pinned the client.
            None => {
                let found = self.statements.get(name).map(Rc::clone);
                found.unwrap_or_else(|| wrap_statement(StatementKind::Other))
            }
        }
    }

    pub(super) fn classify_query(&self, sql: &[u8]) -> Rc<ClassifiedSql> {
        match classify_query(sql, self.reading.standard_strings) {
            Ok(text) if self.reading.can_tokenize(sql) => text,
            _ => unreadable_sql(),
        }
    }

    pub(super) fn classify_parse(&self, sql: &[u8], types: &[u8]) -> Rc<ClassifiedSql> {
        match classify_parse(sql, self.reading.standard_strings) {
            Ok(text) if self.reading.can_tokenize(sql) => classify_with_types(text, types),
            _ => unreadable_sql(),
        }
    }

    fn track_running(&mut self, step: RequestKind, text: Rc<ClassifiedSql>) -> Effect {
        let mut effect = Effect::ReadOnly;
        self.record_calls(&text);
        let before = self.pins;
        for statement in &text.statements {
            match &statement.said {
                StatementKind::Pins(pin) => {
                    self.pins.insert(*pin);
                    // The statement may fail, or its object may end with the transaction.
                    self.schedule_pin_check(*pin);
                }
                // A client that listens on its own server keeps all its channels there.
                StatementKind::Listen(_) if self.may_listen_on_server() => self.pin_for_listen(),
                StatementKind::Listen(channel) => {
                    let listening = self.listening.get_or_insert_default();
                    listening.on_listen_sent(channel.clone());
                }
                StatementKind::Notify => self.update_listen_state(ListenState::on_notify_sent),
                // Pipelined SQL after it may already be classified, and the server may read it
                // differently.
                said if said.parts().iter().any(|part| self.reading.is_changed_by(part)) => {
                    self.pins.insert(Pin::Unreadable);
                }
                StatementKind::Touches(touch @ Invalidation::Database(_)) => {
                    self.touched.get_or_insert_default().add(touch);
                }
                StatementKind::Rollback => self.unit.on_rollback_sent(),
                said if is_commit(said) => {
                    self.unit.on_commit_sent();
                    self.update_listen_state(ListenState::on_commit_sent);
                }
                _ => (),
            }
            effect = effect.max(statement.effect);
        }
        self.running.push_back(RunningRequest {
            step,
            text,
            done: 0,
            pins: self.pins.difference(before),
            row: None,
        });
        effect
    }
}

/// Whether these statements open a transaction before any of them can write.
fn begins_before_write(all: &[Statement]) -> bool {
    let first = all
        .iter()
        .find(|one| one.said == StatementKind::Begin || one.effect == Effect::MayWrite);
    first.is_some_and(|one| one.said == StatementKind::Begin)
}

/// Wraps a single statement that may write.
fn wrap_statement(said: StatementKind) -> Rc<ClassifiedSql> {
    Rc::new(ClassifiedSql::from_statement(said, Effect::MayWrite))
}

fn unreadable_sql() -> Rc<ClassifiedSql> {
    wrap_statement(StatementKind::Pins(Pin::Unreadable))
}
