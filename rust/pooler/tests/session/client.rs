//! A test client, which sends messages, receives replies, and loses its server.

use flightmode_pooler::guc::SettingValues;
use flightmode_pooler::pending_replies::{Requester, SendAction};
use flightmode_pooler::session::{LossAction, ReleaseMode, ReplyOutcome, Session};
use flightmode_pooler::transaction::RerunBudget;
use flightmode_wire::client::{Bind, FromClient, Parse};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{FromServer, TxStatus};
use flightmode_wire::{ConnectionStage, FrameRules, Peer};

/// A session and its budget.
pub struct Client {
    pub session: Session,
    pub budget: RerunBudget,
}

impl Client {
    pub fn new() -> Self {
        let session = Session::new(ReleaseMode::Transaction, SettingValues::new());
        Self {
            session,
            budget: RerunBudget::new(10_000, 10_000),
        }
    }

    pub fn says(&mut self, message: &FromClient) -> SendAction {
        let mut raw = Vec::new();
        message.write(&mut raw);
        (self.session).on_client_message(message, &raw, Requester::Clients, &mut self.budget)
    }

    pub fn asks(&mut self, sql: &str) {
        assert_eq!(self.says(&FromClient::Query(sql.as_bytes())), SendAction::Forward);
    }

    /// Sends Parse, Bind and Execute for the unnamed statement, without a Sync.
    pub fn runs(&mut self, sql: &str) {
        let parse = Parse {
            name: b"",
            sql: sql.as_bytes(),
            types: b"",
        };
        let bind = Bind {
            portal: b"",
            statement: b"",
            values: &[0; 6],
        };
        self.says(&FromClient::Parse(parse));
        self.says(&FromClient::Bind(bind));
        self.says(&FromClient::Execute {
            portal: b"",
            max_rows: 0,
        });
    }

    pub fn hears(&mut self, message: &FromServer) -> ReplyOutcome {
        self.session.on_reply(message, &mut self.budget).unwrap()
    }

    pub fn done(&mut self, tag: &str) -> ReplyOutcome {
        self.hears(&FromServer::CommandComplete(tag.as_bytes()))
    }

    pub fn ready(&mut self, status: TxStatus) {
        self.hears(&FromServer::ReadyForQuery(status));
    }

    /// Sends a query, and answers it with this tag and status.
    pub fn query(&mut self, sql: &str, tag: &str, status: TxStatus) {
        self.asks(sql);
        self.done(tag);
        self.ready(status);
    }

    /// Runs a LISTEN that the shared listener can't serve.
    pub fn listens_itself(&mut self, sql: &str) {
        self.asks(sql);
        self.session.pin_for_listen();
        self.done("LISTEN");
        self.ready(TxStatus::Idle);
    }

    pub fn fails(&mut self) {
        self.hears(&FromServer::Error(ErrorFields::new("ERROR", "23505", "duplicate")));
    }

    pub fn setting(&self, name: &str) -> Option<&[u8]> {
        self.session.settings().get(name.as_bytes())
    }

    pub fn loses(&mut self) -> LossAction {
        let lost = self.session.on_server_lost(&mut self.budget);
        assert_eq!(self.budget.used_bytes(), 0, "what was kept is given back");
        lost
    }

    /// Loses the server, and returns the codes and statuses that the client gets.
    pub fn is_told(&mut self) -> Vec<String> {
        match self.loses() {
            LossAction::Tell(bytes) => words(&bytes),
            other => panic!("{other:?}"),
        }
    }
}

/// Summarises replies as their codes, statuses and tags.
pub fn words(mut rest: &[u8]) -> Vec<String> {
    let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
    let mut words = Vec::new();
    while let Some(frame) = rules.peek_header(rest).unwrap() {
        words.push(match FromServer::read(frame.tag, frame.body(rest).unwrap()).unwrap() {
            FromServer::Error(report) => report.sqlstate().unwrap().to_owned(),
            FromServer::ReadyForQuery(status) => format!("{status:?}"),
            FromServer::CommandComplete(tag) => String::from_utf8(tag.to_vec()).unwrap(),
            other => format!("{other:?}"),
        });
        rest = &rest[frame.len..];
    }
    words
}
