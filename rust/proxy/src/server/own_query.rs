//! Runs the proxy's own queries on a server that no client is using.

use std::future::poll_fn;
use std::io;
use std::task::{Poll, ready};

use bytes::Bytes;
use flightmode_pooler::replay::effects::Effects;
use flightmode_wire::client::FromClient;
use flightmode_wire::frame::{ConnectionStage, FrameRules, HEADER, Peer};
use flightmode_wire::row::{RowValues, parse_data_row};
use flightmode_wire::server::FromServer;

use super::ServerConn;
use crate::net::stream::{read, write};

/// Shields the rest of a transaction from a client's role and settings.
const AS_LOGIN: &str = "SET LOCAL search_path = pg_catalog, pg_temp; SET LOCAL ROLE NONE; \
    SET LOCAL statement_timeout = 0; SET LOCAL jit = off;";

/// The rows of an own query, or its error.
#[derive(Default)]
pub struct QueryResult {
    rows: Vec<Bytes>,
    pub error: Option<String>,
}

impl QueryResult {
    pub fn rows(&self) -> impl Iterator<Item = RowValues<'_>> {
        self.rows.iter().filter_map(|row| parse_data_row(&row[HEADER..]))
    }

    /// The last row as texts, if nothing has failed and it has `N` values. NULL is empty.
    pub fn last_row<const N: usize>(&self) -> Option<[String; N]> {
        let row = self.rows().last().filter(|_| self.error.is_none())?;
        let text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into();
        let texts: Vec<String> = row.into_iter().map(text).collect();
        texts.try_into().ok()
    }
}

impl ServerConn {
    pub fn queue_message(&mut self, message: &FromClient) {
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        self.unsent.extend_from_slice(&bytes);
    }

    /// Sends what is queued, and returns the next message that answers a request. A commit that no
    /// standby has confirmed counts as a lost server. A session that was ended is
    /// `InterruptedUnit`.
    pub async fn next_answer(&mut self) -> io::Result<Bytes> {
        loop {
            let raw = self.next_message().await?;
            match FromServer::read(raw[0], &raw[HEADER..]).map_err(io::Error::other)? {
                FromServer::ParameterStatus { name, value } => {
                    self.on_parameter_status(name, value);
                }
                FromServer::Error(report) if report.sqlstate() == Some("57P01") => {
                    return Err(io::ErrorKind::Interrupted.into());
                }
                FromServer::Error(report) | FromServer::Notice(report)
                    if report.is_fatal() || report.is_unconfirmed_commit() =>
                {
                    return Err(io::ErrorKind::ConnectionAborted.into());
                }
                FromServer::Notice(_) | FromServer::Notification { .. } => (),
                _ => return Ok(raw),
            }
        }
    }

    /// Sends what is queued, and returns the next message. It is safe to cancel.
    pub async fn next_message(&mut self) -> io::Result<Bytes> {
        let rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
        poll_fn(|cx| {
            loop {
                write(&mut self.stream, &mut self.unsent, cx)?;
                match rules.peek_header(&self.unread).map_err(io::Error::other)? {
                    Some(frame) if self.unread.len() >= frame.len => {
                        return Poll::Ready(Ok(self.unread.split_to(frame.len).freeze()));
                    }
                    _ if ready!(read(&mut self.stream, &mut self.unread, cx))? == 0 => {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                    _ => (),
                }
            }
        })
        .await
    }

    /// Runs a simple query.
    pub async fn query(&mut self, sql: impl AsRef<[u8]>) -> io::Result<QueryResult> {
        self.queue_message(&FromClient::Query(sql.as_ref()));
        let mut answer = QueryResult::default();
        loop {
            let raw = self.next_answer().await?;
            let tag = raw[0];
            match FromServer::read(tag, &raw[HEADER..]) {
                Ok(FromServer::Error(report)) => {
                    let words = report.field(b'M').unwrap_or_default();
                    answer.error = Some(String::from_utf8_lossy(words).into());
                }
                _ if tag == b'D' => answer.rows.push(raw),
                _ => (),
            }
            if tag == b'Z' {
                // What the proxy's own query has done is no client's doing.
                self.effects = Effects::default();
                return Ok(answer);
            }
        }
    }

    /// Like `query`, whatever role and settings the server has.
    pub async fn query_as_login_user(&mut self, sql: &str) -> io::Result<QueryResult> {
        self.query(format!("{AS_LOGIN} {sql}")).await
    }
}
