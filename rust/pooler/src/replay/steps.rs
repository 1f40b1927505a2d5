//! Pairs each request of a unit with the answers that the client has seen to it.
//!
//! A replay needs that to find the places where it may ask the server something of its own.

use flightmode_wire::client::FromClient;

use crate::replay::recording::Exchange;
use crate::replay::split_requests;

/// How far the lost server had got with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerState {
    Answered,
    /// The server has ignored it, because an earlier request of its group had failed.
    Skipped,
    /// At least a part of its answer is outstanding.
    Open,
}

/// A request, and the answers to it.
#[derive(Debug)]
pub struct RecordedStep<'a> {
    /// The number of its exchange.
    pub exchange: usize,
    pub request: FromClient<'a>,
    pub answers: Vec<&'a [u8]>,
    pub state: AnswerState,
}

impl RecordedStep<'_> {
    /// Whether one of its answers has this tag.
    pub fn has_answer_tag(&self, tag: u8) -> bool {
        self.answers.iter().any(|answer| answer[0] == tag)
    }
}

/// Lists the requests of a unit. `None` if the answers don't fit them.
pub fn list_steps<'a>(exchanges: &[Exchange<'a>]) -> Option<Vec<RecordedStep<'a>>> {
    let (mut all, mut skips, mut is_open) = (Vec::new(), false, false);
    for (number, exchange) in exchanges.iter().enumerate() {
        let mut seen = exchange.answers();
        for request in split_requests(exchange.sent) {
            skips &= request != FromClient::Sync;
            let (last, mut answers) = (last_tags(&request), Vec::new());
            let state = if is_open {
                AnswerState::Open
            } else if skips {
                AnswerState::Skipped
            } else if last.is_empty() {
                AnswerState::Answered
            } else {
                let end = seen.find(|answer| {
                    answers.push(*answer);
                    last.contains(&answer[0])
                });
                (skips, is_open) = (end.is_some_and(|end| end[0] == b'E'), end.is_none());
                end.map_or(AnswerState::Open, |_| AnswerState::Answered)
            };
            all.push(RecordedStep {
                exchange: number,
                request,
                answers,
                state,
            });
        }
        if seen.next().is_some() || (is_open && exchange.is_over) {
            return None;
        }
    }
    Some(all)
}

/// The tags that end the answer to a request.
fn last_tags(request: &FromClient) -> &'static [u8] {
    match request {
        FromClient::Query(_) | FromClient::Sync | FromClient::FunctionCall(_) => b"Z",
        FromClient::Parse(_) => b"1E",
        FromClient::Bind(_) => b"2E",
        FromClient::Close(_) => b"3E",
        FromClient::Describe(_) => b"TnE",
        FromClient::Execute { .. } => b"CsIE",
        _ => b"",
    }
}
