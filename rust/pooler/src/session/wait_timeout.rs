//! Fails a request that got no server in time, without running it.
//!
//! Postgres never refuses a valid BEGIN, so a pipelining client does not expect that. The
//! statements that it has sent after the BEGIN belong to a transaction that does not exist. They
//! MUST NOT run on their own.

use flightmode_wire::client::FromClient;
use flightmode_wire::server::TxStatus;

use super::Session;
use super::server_lost::leaves_transaction_open;

/// Whether the client is waiting for the error that it is about to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AwaitsError {
    /// It has sent nothing more for a while.
    Yes,
    /// It has already sent more.
    No,
    /// Too little time has passed to tell. Pipelined messages may still be on their way.
    Unknown,
}

impl Session {
    /// Notes whether a message that reaches no server would have opened a transaction.
    pub fn on_unserved_message(&mut self, message: &FromClient) {
        let text = match *message {
            FromClient::Query(sql) => self.classify_query(sql),
            FromClient::Parse(parse) => self.classify_parse(parse.sql, parse.types),
            // The unnamed statement was handled at its Parse.
            FromClient::Bind(bind) if !bind.statement.is_empty() => match self.statements.get(bind.statement) {
                Some(text) => text.clone(),
                None => return,
            },
            _ => return,
        };
        self.begins_unserved = leaves_transaction_open(self.begins_unserved, text.statements.iter());
    }

    /// Ends the failed query or group, and returns the client's transaction status. `None`: no
    /// status is safe, so close the connection.
    ///
    /// A client that waits for the answer is left idle: some drivers send no ROLLBACK after a
    /// failed BEGIN, and would stay in a failed transaction for ever. A pipelining client is put
    /// into a failed transaction, or its later statements would run on their own.
    pub fn end_unserved_request(&mut self, waits: AwaitsError) -> Option<TxStatus> {
        match (std::mem::take(&mut self.begins_unserved), waits) {
            (false, _) | (true, AwaitsError::Yes) => Some(TxStatus::Idle),
            (true, AwaitsError::No) => {
                self.replies.set_status(TxStatus::Failed);
                self.enter_aborted_state(None);
                Some(TxStatus::Failed)
            }
            (true, AwaitsError::Unknown) => None,
        }
    }
}
