//! What no server could take in time: its client hears an error, and it is not carried out.
//!
//! Intuition: Postgres refuses no BEGIN that is well written, so nobody who sends ahead reckons with
//! it.  What such a client has sent behind it belongs into the transaction that there is not, and MUST
//! NOT be carried out alone.

use flightmode_wire::client::FromClient;
use flightmode_wire::server::TxStatus;

use super::server_lost::leaves_open;
use super::Session;

/// Whether a client waits for the answer that it is about to get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Waits {
    /// It has said nothing more for a while.
    Yes,
    /// More of it is here.
    No,
    /// It had no time to show it: what it has sent ahead may be on its way.
    Unknown,
}

impl Session {
    /// A message that goes to no server.
    pub fn on_unserved(&mut self, message: &FromClient) {
        let text = match *message {
            FromClient::Query(sql) => self.read(sql),
            FromClient::Parse(parse) => self.read_prepared(parse.sql),
            // One without a name was parsed just before.
            FromClient::Bind(bind) if !bind.statement.is_empty() => {
                match self.statements.get(bind.statement) {
                    Some(text) => text.clone(),
                    None => return,
                }
            }
            _ => return,
        };
        self.begins_unserved = leaves_open(self.begins_unserved, text.statements.iter());
    }

    /// The end of such a text or group, and the state that its client is in now; `None`: no state
    /// is right, and the connection has to end.
    ///
    /// Who has waited for this answer has begun nothing: some drivers send no ROLLBACK after the
    /// error of a BEGIN.  So a failed transaction would stay with them for ever, and none would have
    /// the others' statements carried out alone.
    pub fn on_unserved_over(&mut self, waits: Waits) -> Option<TxStatus> {
        match (std::mem::take(&mut self.begins_unserved), waits) {
            (false, _) | (true, Waits::Yes) => Some(TxStatus::Idle),
            (true, Waits::No) => {
                self.flow.set_status(TxStatus::Failed);
                self.begin_aftermath(None);
                Some(TxStatus::Failed)
            }
            (true, Waits::Unknown) => None,
        }
    }
}
