//! Holds the start of an answer back until a row or result follows it.
//!
//! A server buffers `RowDescription` and similar messages before it produces the first row. If it
//! is stopped, it flushes them with its FATAL error. Once a client has seen them, its read can't be
//! rerun on another server. So the client gets them together with what follows, and not at all if
//! that is the FATAL error.
//!
//! They are held only while a `ReadyForQuery` is outstanding: a client that has sent a Flush waits
//! for exactly these messages. Their size is limited too, because a server could send them without
//! end.

use flightmode_wire::frame::{Frame, FrameRules, HEADER};
use flightmode_wire::server::FromServer;

use super::WHOLE;
use crate::relay::Relay;

/// What to do with the start of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PreambleAction {
    /// Forward it. The rest of the answer begins at this offset.
    GoesOn(usize),
    /// Hold it, because nothing decisive has followed yet.
    Waits,
    /// Drop it. A FATAL error follows at this offset.
    Void(usize),
}

/// Whether this message starts an answer: `ParseComplete`, `BindComplete`, `ParameterDescription`,
/// `RowDescription` or `NoData`.
pub(super) fn is_preamble(tag: u8) -> bool {
    matches!(tag, b'1' | b'2' | b't' | b'T' | b'n')
}

impl Relay {
    /// Decides about the messages at the start of `bytes`.
    pub(super) fn preamble_action(&self, rules: FrameRules, bytes: &[u8], first: Frame) -> PreambleAction {
        let found = scan_preamble(rules, bytes, first);
        if matches!(found, PreambleAction::GoesOn(_)) || self.session.replies().pending_ready_count() > 0 {
            found
        } else {
            PreambleAction::GoesOn(first.len)
        }
    }
}

/// Looks at what follows `first`, a complete message that starts an answer.
pub(super) fn scan_preamble(rules: FrameRules, bytes: &[u8], first: Frame) -> PreambleAction {
    let mut at = first.len;
    if bytes.len() > WHOLE {
        return PreambleAction::GoesOn(at);
    }
    loop {
        let rest = &bytes[at..];
        match rest.first() {
            None => return PreambleAction::Waits,
            Some(b'E' | b'N') => return action_at_error(rules, rest, at),
            Some(tag) if !is_preamble(*tag) => return PreambleAction::GoesOn(at),
            Some(_) => (),
        }
        match rules.peek_header(rest) {
            Ok(Some(frame)) if frame.len <= rest.len() => at += frame.len,
            Ok(_) => return PreambleAction::Waits,
            // The caller reports the error when it reaches that message.
            Err(_) => return PreambleAction::GoesOn(at),
        }
    }
}

fn action_at_error(rules: FrameRules, rest: &[u8], at: usize) -> PreambleAction {
    let frame = match rules.peek_header(rest) {
        Ok(Some(frame)) if frame.len <= rest.len() => frame,
        Ok(_) => return PreambleAction::Waits,
        Err(_) => return PreambleAction::GoesOn(at),
    };
    match FromServer::read(frame.tag, &rest[HEADER..frame.len]) {
        Ok(FromServer::Error(report)) if report.is_fatal() => PreambleAction::Void(at),
        // In an immediate shutdown, the server sends this warning and exits.
        Ok(FromServer::Notice(report))
            if matches!(report.sqlstate(), Some("57P01" | "57P02")) && rest.len() == frame.len =>
        {
            PreambleAction::Waits
        }
        _ => PreambleAction::GoesOn(at),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flightmode_wire::error_fields::ErrorFields;
    use flightmode_wire::frame::{ConnectionStage, Peer};

    fn after(messages: &[FromServer], cut: usize) -> PreambleAction {
        let mut bytes = Vec::new();
        for message in messages {
            message.write(&mut bytes);
        }
        bytes.truncate(bytes.len() - cut);
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let first = rules.peek_header(&bytes).unwrap().unwrap();
        assert!(is_preamble(first.tag));
        scan_preamble(rules, &bytes, first)
    }

    const ROWS: FromServer = FromServer::RowDescription(&[0, 0]);

    fn error(severity: &'static str, code: &'static str) -> FromServer<'static> {
        FromServer::Error(ErrorFields::new(severity, code, "words"))
    }

    fn notice(code: &'static str) -> FromServer<'static> {
        FromServer::Notice(ErrorFields::new("WARNING", code, "words"))
    }

    #[test]
    fn an_opening_waits_for_what_comes_behind_it_and_goes_with_that() {
        assert_eq!(after(&[ROWS], 0), PreambleAction::Waits);
        let row = FromServer::DataRow(&[0, 0]);
        assert_eq!(after(&[ROWS, row], 0), PreambleAction::GoesOn(7));
        let row = FromServer::DataRow(&[0, 0]);
        assert_eq!(after(&[ROWS, row], 5), PreambleAction::GoesOn(7), "a part of it");
        let both = [FromServer::ParseComplete, FromServer::BindComplete, ROWS];
        assert_eq!(after(&both, 0), PreambleAction::Waits);
        assert_eq!(after(&both, 3), PreambleAction::Waits);
    }

    #[test]
    fn an_opening_without_an_end_is_not_waited_for() {
        let some = vec![FromServer::ParseComplete; WHOLE / 5];
        assert_eq!(after(&some, 0), PreambleAction::Waits);
        let more = vec![FromServer::ParseComplete; WHOLE / 5 + 1];
        assert_eq!(after(&more, 0), PreambleAction::GoesOn(5));
    }

    #[test]
    fn an_opening_is_void_when_the_server_ends_and_not_when_a_statement_fails() {
        for code in ["57P01", "57P02", "XX000"] {
            let ends = [FromServer::BindComplete, ROWS, error("FATAL", code)];
            assert_eq!(after(&ends, 0), PreambleAction::Void(5 + 7));
            let ends = [FromServer::BindComplete, ROWS, error("FATAL", code)];
            assert_eq!(after(&ends, 1), PreambleAction::Waits, "nobody knows yet");
        }
        assert_eq!(after(&[ROWS, error("ERROR", "22012")], 0), PreambleAction::GoesOn(7));
    }

    #[test]
    fn a_warning_that_the_server_stops_waits_for_its_end_and_no_other_notice_does() {
        assert_eq!(after(&[ROWS, notice("57P01")], 0), PreambleAction::Waits);
        assert_eq!(after(&[ROWS, notice("57P02")], 0), PreambleAction::Waits);
        assert_eq!(after(&[ROWS, notice("01000")], 0), PreambleAction::GoesOn(7));
        // A row follows, so a function has raised this notice, and the server is alive.
        let row = FromServer::DataRow(&[0, 0]);
        let raised = [ROWS, notice("57P01"), row];
        assert_eq!(after(&raised, 0), PreambleAction::GoesOn(7));
    }
}
