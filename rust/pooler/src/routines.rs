//! Knows what the functions and tables of a database can do besides changing rows.
//!
//! A statement's SQL does not show what its functions, triggers and views do. So the proxy reads
//! their bodies from the catalog. It needs that after the loss of a server, which can report
//! nothing any more: to refuse a replay, and to tell a client that it has lost state.
//!
//! Rule: err on the safe side. Objects with the same name count as one, whatever their schema, and
//! a body uses everything that it names.

use std::collections::HashMap;

use crate::lexer::{tokenize, Token};
use crate::row_access::{changes_schema, opens_cursor, stores_values, takes_locks};
use crate::statement::{find_pins_in_body, Pin};

/// The setting by which a session or a transaction opts out of replays.
pub const SETTING: &str = "flightmode.replay";
/// The query whose rows `Routines::new` takes.
pub const QUESTION: &str = include_str!("routines.sql");
/// The name of what every statement may use: operators, casts and domains.
const EVERYTHING: &[u8] = b"*";

/// The pins that a function can cause. Each has one bit, and `EFFECT` has the next.
const PINS: [Pin; 4] = [Pin::AdvisoryLock, Pin::Setting, Pin::Temporary, Pin::Function];
const EFFECT: u16 = 1 << PINS.len();
/// The bits of [`RowAccess`].
const HOLDS: u16 = EFFECT << 1;
const STORES: u16 = EFFECT << 2;
/// It may leave state in the session, also by dynamic SQL.
const STATE: u16 = EFFECT << 3;
const OUTLASTS: u16 = HOLDS - 1;

/// What the functions, rules and views behind a name may do with rows (see `row_access`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowAccess {
    /// They take a lock, or open a cursor.
    pub holds: bool,
    pub stores: bool,
}

/// The names that can do more than change rows.
#[derive(Debug, Default)]
pub struct Routines {
    traits: HashMap<Vec<u8>, u16>,
    has_any_effects: bool,
    pub leaves_any_state: bool,
}

impl Routines {
    /// Reads the rows of [`QUESTION`], and follows each use to its end.
    pub fn new<'a>(rows: impl Iterator<Item = [&'a [u8]; 3]>) -> Self {
        let mut users: HashMap<Vec<u8>, Vec<(Vec<u8>, u16)>> = HashMap::new();
        let (mut this, mut found) = (Self::default(), Vec::new());
        for [kind, name, text] in rows {
            let name = normalize_name(name);
            match kind {
                b"u" | b"w" => {
                    // Only a write runs a trigger or a default, and that write shows by itself.
                    let mask = if kind == b"w" { !(HOLDS | STORES) } else { u16::MAX };
                    // A view can call a built-in function that locks or notifies.
                    let own = row_access_flags(&[Token::Quoted(text.to_vec())]) & mask;
                    found.push((name.clone(), own | (u16::from(text == b"set_config") * STATE)));
                    users.entry(normalize_name(text)).or_default().push((name, mask));
                }
                b"t" => found.push((name, row_access_flags(&tokenize(text, true).unwrap_or_default()))),
                b"b" => {
                    let words = tokenize(text, true);
                    let own = words.as_deref().map_or(EFFECT, body_flags);
                    for used in words.iter().flatten().filter_map(Token::name) {
                        users
                            .entry(normalize_name(&used))
                            .or_default()
                            .push((name.clone(), u16::MAX));
                    }
                    this.has_any_effects |= own & EFFECT != 0;
                    this.leaves_any_state |= own & STATE != 0;
                    found.push((name, own));
                }
                _ => {
                    this.has_any_effects |= kind == b"o";
                    // Only the bodies of SQL-standard functions name these without a text.
                    let own = body_flags(&[Token::Word(&name), Token::Sign(b'(')]);
                    found.push((name, own | EFFECT));
                }
            }
        }
        while let Some((name, more)) = found.pop() {
            if more & !this.traits.get(&name).unwrap_or(&0) != 0 {
                let all = users.get(&name).into_iter().flatten();
                found.extend(all.map(|(user, mask)| (user.clone(), more & mask)));
                *this.traits.entry(name).or_default() |= more;
            }
        }
        this
    }

    /// Whether a statement with this name in it may have an effect that no rollback undoes.
    pub fn has_effects(&self, name: &[u8]) -> bool {
        (self.flags_of(EVERYTHING) | self.flags_of(name)) & OUTLASTS != 0
    }

    /// What a statement with these words may do with rows, without saying so.
    pub fn find_access(&self, words: &[Token]) -> RowAccess {
        let names = words.iter().filter_map(Token::name);
        let all = names.fold(self.flags_of(EVERYTHING), |all, name| all | self.flags_of(&name));
        RowAccess {
            holds: all & HOLDS != 0,
            stores: all & STORES != 0,
        }
    }

    /// Whether any function or table of a user may have such an effect.
    pub fn has_any_effects(&self) -> bool {
        self.has_any_effects
    }

    /// The pins that a call of this function needs.
    pub fn pins_for_call(&self, function: &[u8]) -> impl Iterator<Item = Pin> {
        let traits = self.flags_of(function);
        PINS.into_iter().filter(move |pin| traits & pin_flag(*pin) != 0)
    }

    /// Whether a statement with this name in it may leave state in the session.
    pub fn leaves_state(&self, name: &[u8]) -> bool {
        (self.flags_of(EVERYTHING) | self.flags_of(name)) & STATE != 0
    }

    fn flags_of(&self, name: &[u8]) -> u16 {
        let found = match name {
            name if name.is_ascii() => self.traits.get(&name[..name.len().min(63)]),
            name => self.traits.get(&normalize_name(name)),
        };
        found.copied().unwrap_or(0)
    }
}

/// A name as the server stores it. Names that are not ASCII count as one, because the client's
/// encoding decides about their bytes.
fn normalize_name(name: &[u8]) -> Vec<u8> {
    if name.is_ascii() {
        name[..name.len().min(63)].to_vec()
    } else {
        vec![0x80]
    }
}

fn pin_flag(pin: Pin) -> u16 {
    let at = PINS.iter().position(|known| *known == pin);
    at.map_or(0, |at| 1 << at)
}

/// Whether SQL has the name of [`SETTING`], however it is quoted.
pub fn mentions_replay_setting(words: &[Token]) -> bool {
    let is_it = |token: &Token| match token {
        Token::Text(text) => text.eq_ignore_ascii_case(SETTING.as_bytes()),
        token => token.is_name(SETTING),
    };
    words.iter().any(is_it) || (words.windows(3)).any(|of| of[0].is_name("flightmode") && of[2].is_name("replay"))
}

/// Whether SQL may truncate tables that it does not name, and so fire their triggers.
pub fn truncates_unnamed(words: &[Token]) -> bool {
    let has = |wanted| words.iter().any(|word| word.is_keyword(wanted));
    has("truncate") && has("cascade")
}

/// What a body does by itself. Dynamic SQL could do anything, and a body may opt out.
fn body_flags(words: &[Token]) -> u16 {
    let is_block = |pair: &[Token]| {
        pair[0].is_keyword("do") && (matches!(pair[1], Token::Text(_)) || pair[1].is_keyword("language"))
    };
    let is_unknown = words.iter().any(|word| word.is_any_keyword(&["execute", "copy"]))
        || words.windows(2).any(is_block)
        || truncates_unnamed(words)
        || mentions_replay_setting(words);
    let pins = find_pins_in_body(words).into_iter().map(pin_flag);
    let own = row_access_flags(words) | (u16::from(is_unknown) * EFFECT) | (u16::from(changes_schema(words)) * HOLDS);
    let leaves_state = pins.len() > 0 || (0..words.len()).any(|at| executes_stateful_sql(&words[at..]));
    pins.fold(own | (u16::from(leaves_state) * STATE), |all, one| all | one)
}

/// Whether these words begin an EXECUTE of anything but a literal that leaves no state.
fn executes_stateful_sql(words: &[Token]) -> bool {
    words[0].is_keyword("execute")
        && match words {
            [_, Token::Text(sql), ..] | [_, _, Token::Sign(b'('), Token::Text(sql), ..] => {
                !tokenize(sql, true).is_ok_and(|sql| find_pins_in_body(&sql).is_empty())
            }
            _ => true,
        }
}

fn row_access_flags(words: &[Token]) -> u16 {
    (u16::from(takes_locks(words) || opens_cursor(words)) * HOLDS) | (u16::from(stores_values(words)) * STORES)
}
