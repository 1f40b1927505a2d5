//! Recognises a *round*: one complete request of a client, and its complete answer.
//!
//! Most requests have one of three forms: a simple query, an unnamed statement with its values, or
//! the values for a prepared statement. Most answers have only rows and a tag. If both arrive in
//! one piece, the proxy need not handle each message.
//!
//! Anything else is no round, and takes the slow path: an unexpected or additional message, an
//! error, or a notice.

use std::ops::Range;

use crate::client::FromClient;
use crate::frame::{FrameRules, HEADER};
use crate::server::TxStatus;

/// `ReadyForQuery`, without its status byte.
const READY: &[u8] = b"Z\0\0\0\x05";
const PARSED: &[u8] = b"1\0\0\0\x04";
const BOUND: &[u8] = b"2\0\0\0\x04";

/// `Describe` of the unnamed portal.
const DESCRIBED: &[u8] = b"D\0\0\0\x06P\0";
/// `Execute` of the unnamed portal, without its row limit.
const EXECUTED: &[u8] = b"E\0\0\0\x09\0";
const SYNC: &[u8] = b"S\0\0\0\x04";

/// The form of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestForm {
    /// A simple query.
    Query,
    /// An unnamed statement. The number is the length of its `Parse`, with the header.
    Unnamed(usize),
    /// A named prepared statement.
    Named,
}

/// The request of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoundRequest {
    /// Its form.
    pub way: RequestForm,
    /// The position of the SQL in the request, or of the name of a prepared statement.
    pub words: Range<usize>,
}

impl RoundRequest {
    /// Recognises a request. `None` if it is no round, or is incomplete.
    pub fn read(rules: FrameRules, bytes: &[u8]) -> Option<Self> {
        let (first, rest) = split_first_message(rules, bytes)?;
        match first {
            FromClient::Query(sql) => rest.is_empty().then_some(Self {
                way: RequestForm::Query,
                words: HEADER..HEADER + sql.len(),
            }),
            // The SQL follows the NUL of the empty statement name.
            FromClient::Parse(parse) if parse.name.is_empty() => {
                let (second, behind) = split_first_message(rules, rest)?;
                let is_its = matches!(second, FromClient::Bind(bind) if bind.statement.is_empty());
                (is_its && is_bind_execute_sync(second, behind)).then_some(Self {
                    way: RequestForm::Unnamed(bytes.len() - rest.len()),
                    words: HEADER + 1..HEADER + 1 + parse.sql.len(),
                })
            }
            // The statement's name follows the NUL of the empty portal name.
            FromClient::Bind(bind) if !bind.statement.is_empty() => is_bind_execute_sync(first, rest).then_some(Self {
                way: RequestForm::Named,
                words: HEADER + 1..HEADER + 1 + bind.statement.len(),
            }),
            _ => None,
        }
    }
}

/// Renames the statement of a round that begins with a `Bind`. Returns the bytes before the new
/// name, and those after it. `words` is the position of the old name.
pub fn rename_statement<'a>(bytes: &'a [u8], words: &Range<usize>, name: &[u8]) -> ([u8; 6], &'a [u8]) {
    let length = bytes.get(1..HEADER).and_then(|length| length.try_into().ok());
    let length = u32::from_be_bytes(length.unwrap_or_default()) as usize;
    let [a, b, c, d] = ((length + name.len() - words.len()) as u32).to_be_bytes();
    ([b'B', a, b, c, d, 0], bytes.get(words.end..).unwrap_or_default())
}

/// Splits off the first message.
fn split_first_message(rules: FrameRules, bytes: &[u8]) -> Option<(FromClient<'_>, &[u8])> {
    let frame = rules.peek_header(bytes).ok()??;
    let message = FromClient::read(frame.tag, frame.body(bytes)?).ok()?;
    Some((message, &bytes[frame.len..]))
}

/// Whether `bind` creates the unnamed portal, and `behind` is exactly an optional Describe, an
/// Execute and a Sync for it.
fn is_bind_execute_sync(bind: FromClient, behind: &[u8]) -> bool {
    let rest = behind.strip_prefix(DESCRIBED).unwrap_or(behind);
    let rest = rest.strip_prefix(EXECUTED);
    let ends = rest.is_some_and(|rest| rest.get(4..) == Some(SYNC));
    ends && matches!(bind, FromClient::Bind(bind) if bind.portal.is_empty())
}

/// The command tag, if `bytes` are the complete answer to a round: any rows, one tag, and
/// `ReadyForQuery` with the status `after`. A message of `between` bytes may precede that.
pub fn find_command_tag(
    rules: FrameRules,
    bytes: &[u8],
    between: usize,
    way: RequestForm,
    after: TxStatus,
) -> Option<&[u8]> {
    let opening: &[&[u8]] = match way {
        RequestForm::Query => &[],
        RequestForm::Unnamed(_) => &[PARSED, BOUND],
        RequestForm::Named => &[BOUND],
    };
    let (last, bytes) = bytes.split_last()?;
    let bytes = bytes.strip_suffix(READY)?;
    let mut bytes = &bytes[..bytes.len().checked_sub(between)?];
    if *last != after.as_byte() {
        return None;
    }
    for message in opening {
        bytes = bytes.strip_prefix(*message)?;
    }
    let is_query = way == RequestForm::Query;
    // Without a Describe, rows come without a `RowDescription`.
    let (mut is_first, mut has_rows) = (true, !is_query);
    while let Ok(Some(frame)) = rules.peek_header(bytes) {
        let body = frame.body(bytes)?;
        bytes = &bytes[frame.len..];
        match frame.tag {
            b'T' if is_first => has_rows = true,
            b'n' if is_first && !is_query => (),
            b'D' if has_rows => (),
            // The tag must end exactly at the end of its message.
            b'C' => {
                let end = memchr::memchr(0, body)?;
                let is_end = bytes.is_empty() && end + 1 == body.len();
                return is_end.then(|| &body[..end]);
            }
            _ => return None,
        }
        is_first = false;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::{Bind, Parse, StatementOrPortal};
    use crate::error_fields::ErrorFields;
    use crate::frame::{ConnectionStage, Peer};
    use crate::server::{FromServer, TxStatus};

    const SQL: &[u8] = b"select 1";

    fn parse(name: &'static [u8]) -> FromClient<'static> {
        FromClient::Parse(Parse {
            name,
            sql: SQL,
            types: &[],
        })
    }

    fn bind(portal: &'static [u8], statement: &'static [u8]) -> FromClient<'static> {
        FromClient::Bind(Bind {
            portal,
            statement,
            values: &[0; 6],
        })
    }

    fn execute(portal: &'static [u8]) -> FromClient<'static> {
        FromClient::Execute { portal, max_rows: 0 }
    }

    const PORTAL: FromClient = FromClient::Describe(StatementOrPortal::Portal(b""));

    fn said(messages: &[FromClient]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for message in messages {
            message.write(&mut bytes);
        }
        bytes
    }

    fn asked(bytes: &[u8]) -> Option<RoundRequest> {
        RoundRequest::read(FrameRules::new(Peer::Client, ConnectionStage::Session), bytes)
    }

    /// The messages that run the statement `name`, with or without its `Parse`.
    fn group(parsed: bool, name: &'static [u8]) -> Vec<FromClient<'static>> {
        let all = [parse(name), bind(b"", name), PORTAL, execute(b""), FromClient::Sync];
        all[usize::from(!parsed)..].to_vec()
    }

    #[test]
    fn a_round_is_a_query_or_a_statement_and_all_of_it() {
        let query = said(&[FromClient::Query(SQL)]);
        let unnamed = said(&group(true, b""));
        let named = said(&group(false, b"name"));
        let parsed = said(&[parse(b"")]).len();
        let rounds = [
            (query, RequestForm::Query, SQL),
            (unnamed, RequestForm::Unnamed(parsed), SQL),
            (named, RequestForm::Named, b"name"),
        ];
        for (whole, way, words) in rounds {
            let found = asked(&whole).unwrap();
            assert_eq!((found.way, &whole[found.words]), (way, words));
            for end in 0..whole.len() {
                assert_eq!(asked(&whole[..end]), None, "{end} bytes of it");
            }
            let more = [&whole[..], &whole[..1]].concat();
            assert_eq!(asked(&more), None, "something comes behind it");
        }
    }

    #[test]
    fn what_has_another_name_or_order_is_no_round() {
        let others = [
            (0, parse(b"s")),
            (1, bind(b"p", b"")),
            (1, bind(b"", b"s")),
            (2, FromClient::Describe(StatementOrPortal::Statement(b""))),
            (2, FromClient::Describe(StatementOrPortal::Portal(b"p"))),
            (3, execute(b"p")),
            (4, FromClient::Flush),
        ];
        for (at, other) in others {
            let mut group = group(true, b"");
            group[at] = other;
            assert_eq!(asked(&said(&group)), None, "{other:?}");
        }
        assert_eq!(asked(&said(&group(false, b""))), None, "of a former one");
        assert_eq!(asked(&said(&group(true, b"s"))), None, "it gets its name");
        for at in 0..5 {
            let mut group = group(true, b"");
            let is_description = group.remove(at) == PORTAL;
            let found = asked(&said(&group));
            assert_eq!(found.is_some(), is_description, "without {at}");
        }
    }

    #[test]
    fn a_statement_is_told_to_its_server_under_another_name() {
        for name in [&b"fm_1_1"[..], b"x"] {
            let round = said(&group(false, b"mine"));
            let words = asked(&round).unwrap().words;
            let (head, rest) = rename_statement(&round, &words, name);
            let expected = [bind(b"", name), PORTAL, execute(b""), FromClient::Sync];
            assert_eq!([&head, name, rest].concat(), said(&expected));
        }
    }

    const ROWS: FromServer = FromServer::RowDescription(&[0, 0]);
    const ROW: FromServer = FromServer::DataRow(&[0, 0]);
    const DONE: FromServer = FromServer::CommandComplete(b"SELECT 1");
    const READY: FromServer = FromServer::ReadyForQuery(TxStatus::Idle);

    const UNNAMED: RequestForm = RequestForm::Unnamed(20);

    fn is_answer_of(messages: &[FromServer], way: RequestForm) -> bool {
        is_answer_before(messages, way, TxStatus::Idle)
    }

    fn is_answer_before(messages: &[FromServer], way: RequestForm, after: TxStatus) -> bool {
        let mut bytes = Vec::new();
        for message in messages {
            message.write(&mut bytes);
        }
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let found = find_command_tag(rules, &bytes, 0, way, after).is_some();
        for end in 0..bytes.len() {
            let is_part = found && find_command_tag(rules, &bytes[..end], 0, way, after).is_some();
            assert!(!is_part, "{end} bytes of it are another one");
        }
        found
    }

    #[test]
    fn an_answer_is_rows_or_none_and_one_tag() {
        let (one, two) = (FromServer::ParseComplete, FromServer::BindComplete);
        for rows in [0, 1, 3] {
            let rows = || vec![ROW; rows];
            let query = [vec![ROWS], rows(), vec![DONE, READY]].concat();
            let named = [vec![two.clone()], query.clone()].concat();
            let unnamed = [vec![one.clone()], named.clone()].concat();
            let answers = [
                (query, RequestForm::Query),
                (unnamed, UNNAMED),
                (named, RequestForm::Named),
            ];
            for (answer, way) in &answers {
                for (_, other) in &answers {
                    assert_eq!(is_answer_of(answer, *other), way == other, "{answer:?}");
                }
            }
            let undescribed = [vec![two.clone()], rows(), vec![DONE, READY]].concat();
            assert!(is_answer_of(&undescribed, RequestForm::Named));
        }
        assert!(is_answer_of(&[DONE, READY], RequestForm::Query));
        let nothing = [one, two, FromServer::NoData, DONE, READY];
        assert!(is_answer_of(&nothing, UNNAMED));
        assert!(is_answer_of(&nothing[1..], RequestForm::Named));
        assert!(!is_answer_of(&nothing[2..], RequestForm::Query));
    }

    #[test]
    fn an_answer_leaves_its_server_ready_for_what_was_expected() {
        let all = [TxStatus::Idle, TxStatus::Open, TxStatus::Failed];
        for status in all {
            let answer = [DONE, FromServer::ReadyForQuery(status)];
            for after in all {
                let found = is_answer_before(&answer, RequestForm::Query, after);
                assert_eq!(found, status == after, "{status:?}");
            }
        }
        let mut bytes = Vec::new();
        for message in [ROWS, ROW, DONE, READY] {
            message.write(&mut bytes);
        }
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let tag = find_command_tag(rules, &bytes, 0, RequestForm::Query, TxStatus::Idle);
        assert_eq!(tag, Some(&b"SELECT 1"[..]));
    }

    #[test]
    fn whatever_else_a_server_says_is_for_the_long_way() {
        let report = || ErrorFields::new("ERROR", "22012", "words");
        let status = |status| FromServer::ReadyForQuery(status);
        for other in [
            vec![],
            vec![READY],
            vec![ROWS, ROWS, DONE, READY],
            vec![DONE, DONE, READY],
            vec![ROWS, DONE, READY, READY],
            vec![FromServer::Error(report()), READY],
            vec![FromServer::Notice(report()), DONE, READY],
            vec![FromServer::EmptyQueryResponse, READY],
            vec![FromServer::CopyOut(&[0, 0, 0]), DONE, READY],
            vec![DONE, status(TxStatus::Open)],
            vec![DONE, status(TxStatus::Failed)],
        ] {
            assert!(!is_answer_of(&other, RequestForm::Query), "{other:?}");
            let named = [vec![FromServer::BindComplete], other].concat();
            assert!(!is_answer_of(&named, RequestForm::Named), "{named:?}");
            let unnamed = [vec![FromServer::ParseComplete], named].concat();
            assert!(!is_answer_of(&unnamed, UNNAMED), "{unnamed:?}");
        }
        assert!(!is_answer_of(&[ROW, DONE, READY], RequestForm::Query));
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        let unended = b"C\0\0\0\x05xZ\0\0\0\x05I";
        assert_eq!(
            find_command_tag(rules, unended, 0, RequestForm::Query, TxStatus::Idle),
            None
        );
    }
}
