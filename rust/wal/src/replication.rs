//! A physical replication connection to the local Postgres (manual, "Streaming Replication Protocol").
//!
//! It takes no slot. So a witness can never make the primary keep WAL.

use std::io;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use flightmode_wire::client::FromClient;
use flightmode_wire::server::{Authentication, FromServer};
use flightmode_wire::startup::{StartupMessage, StartupPacket, V3_0};
use flightmode_wire::{ConnectionStage, FrameRules, Peer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use crate::header::{FORMAT, Header, format_lsn, parse_lsn};
use crate::piece::MOST_WAL_BYTES;
use crate::{Lsn, invalid_data};

/// Postgres counts time from the year 2000.
const EPOCH_US: u128 = 946_684_800_000_000;

pub struct Login<'a> {
    pub socket: &'a Path,
    pub user: &'a str,
    pub application_name: &'a str,
}

pub struct Replication {
    pub reader: ServerReader,
    pub writer: ServerWriter,
}

pub struct ServerReader {
    socket: OwnedReadHalf,
    unread: Vec<u8>,
    /// How much of `unread` was handled.
    taken: usize,
}

pub struct ServerWriter(OwnedWriteHalf);

/// What a streaming server has sent.
pub enum StreamEvent<'a> {
    Wal(Lsn, &'a [u8]),
    /// The server asks for a reply. One that gets ten a second does so only to shut down.
    Stopping,
    Other,
}

impl Replication {
    /// Logs in. Fails if the server is a standby.
    pub async fn connect(login: &Login<'_>) -> io::Result<Self> {
        let (socket, writer) = UnixStream::connect(login.socket).await?.into_split();
        let (unread, taken) = (Vec::new(), 0);
        let (mut reader, mut writer) = (ServerReader { socket, unread, taken }, ServerWriter(writer));
        let parameters = [
            ("user", login.user),
            ("replication", "true"),
            ("application_name", login.application_name),
        ];
        let parameters = parameters
            .map(|(name, value)| (name.as_bytes(), value.as_bytes()))
            .into();
        let mut packet = Vec::new();
        StartupPacket::Startup(StartupMessage {
            version: V3_0,
            parameters,
        })
        .write(&mut packet);
        writer.0.write_all(&packet).await?;
        loop {
            match reader.receive(ConnectionStage::Login).await? {
                FromServer::ReadyForQuery(_) => return Ok(Self { reader, writer }),
                FromServer::Authentication(asked) if asked != Authentication::Ok => {
                    return Err(io::Error::other("it asks for a password"));
                }
                FromServer::ParameterStatus {
                    name: b"in_hot_standby",
                    value: b"on",
                } => return Err(io::Error::other("it is a standby")),
                _ => (),
            }
        }
    }

    /// Returns the header of this server's WAL in `term`, and the end of that WAL.
    pub async fn identify(&mut self, term: u64) -> io::Result<(Header, Lsn)> {
        let system = self.query_row("IDENTIFY_SYSTEM").await?;
        let size = self.query_row("SHOW wal_segment_size").await?;
        let parse = || {
            let header = Header {
                format: FORMAT,
                system_identifier: system.first()?.clone(),
                term,
                timeline: system.get(1)?.parse().ok()?,
                segment_bytes: parse_size(size.first()?)?,
                history: String::new(),
            };
            Some((header, parse_lsn(system.get(2)?)?))
        };
        let (mut header, end) = parse().ok_or_else(|| invalid_data("its identity can't be read"))?;
        if header.timeline > 1 {
            header.history = self.read_history(header.timeline).await?;
        }
        Ok((header, end))
    }

    async fn read_history(&mut self, timeline: u32) -> io::Result<String> {
        let row = self.query_row(&format!("TIMELINE_HISTORY {timeline}")).await?;
        (row.into_iter().nth(1)).ok_or_else(|| invalid_data("its history file can't be read"))
    }

    async fn query_row(&mut self, command: &str) -> io::Result<Vec<String>> {
        self.writer.send(&FromClient::Query(command.as_bytes())).await?;
        let mut row = Vec::new();
        loop {
            match self.reader.receive(ConnectionStage::Session).await? {
                FromServer::ReadyForQuery(_) => return Ok(row),
                FromServer::DataRow(body) => {
                    let values =
                        flightmode_wire::row::parse_data_row(body).ok_or_else(|| invalid_data("a row is malformed"))?;
                    let to_text = |value: Option<&[u8]>| String::from_utf8_lossy(value.unwrap_or_default()).into();
                    row = values.into_iter().map(to_text).collect();
                }
                _ => (),
            }
        }
    }

    /// Starts to stream. An error of the kind `NotFound`, now or later, means that the WAL is gone.
    pub async fn start_stream(&mut self, timeline: u32, from: Lsn) -> io::Result<()> {
        let command = format!("START_REPLICATION PHYSICAL {} TIMELINE {timeline}", format_lsn(from));
        self.writer.send(&FromClient::Query(command.as_bytes())).await?;
        loop {
            match self.reader.receive(ConnectionStage::Session).await? {
                FromServer::CopyBoth(_) => return Ok(()),
                FromServer::ReadyForQuery(_) => return Err(invalid_data("it does not stream")),
                _ => (),
            }
        }
    }
}

impl ServerReader {
    /// Waits for more bytes. It can be cancelled without a loss.
    pub async fn read_more(&mut self) -> io::Result<()> {
        self.unread.drain(..std::mem::take(&mut self.taken));
        self.unread
            .reserve(MOST_WAL_BYTES.saturating_sub(self.unread.len()).max(4096));
        if self.socket.read_buf(&mut self.unread).await? == 0 {
            return Err(io::Error::other("it has closed the connection"));
        }
        Ok(())
    }

    /// The length of the next message, if all of it has arrived.
    fn find_message(&self, stage: ConnectionStage) -> io::Result<Option<usize>> {
        let rest = &self.unread[self.taken..];
        let frame = FrameRules::new(Peer::Server, stage)
            .peek_header(rest)
            .map_err(io::Error::other)?;
        Ok(frame.map(|frame| frame.len).filter(|length| *length <= rest.len()))
    }

    fn take_message(&mut self, length: usize) -> io::Result<FromServer<'_>> {
        let raw = &self.unread[self.taken..][..length];
        self.taken += length;
        match FromServer::read(raw[0], &raw[flightmode_wire::frame::HEADER..]).map_err(io::Error::other)? {
            FromServer::Error(fields) => {
                let is_gone = fields.sqlstate() == Some("58P01");
                let kind = if is_gone {
                    io::ErrorKind::NotFound
                } else {
                    io::ErrorKind::Other
                };
                Err(io::Error::new(
                    kind,
                    String::from_utf8_lossy(fields.field(b'M').unwrap_or_default()),
                ))
            }
            message => Ok(message),
        }
    }

    async fn receive(&mut self, stage: ConnectionStage) -> io::Result<FromServer<'_>> {
        loop {
            if let Some(length) = self.find_message(stage)? {
                return self.take_message(length);
            }
            self.read_more().await?;
        }
    }

    /// Takes the next event that has arrived.
    pub fn take_event(&mut self) -> io::Result<Option<StreamEvent<'_>>> {
        let Some(length) = self.find_message(ConnectionStage::Session)? else {
            return Ok(None);
        };
        Ok(Some(match self.take_message(length)? {
            FromServer::CopyData([b'w', body @ ..]) => match (body.first_chunk(), body.get(24..)) {
                (Some(start), Some(wal)) => StreamEvent::Wal(Lsn::from_be_bytes(*start), wal),
                _ => return Err(invalid_data("it has sent malformed WAL")),
            },
            FromServer::CopyData([b'k', .., 1]) | FromServer::CommandComplete(_) | FromServer::CopyDone => {
                StreamEvent::Stopping
            }
            _ => StreamEvent::Other,
        }))
    }
}

impl ServerWriter {
    async fn send(&mut self, message: &FromClient<'_>) -> io::Result<()> {
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        self.0.write_all(&bytes).await
    }

    /// Confirms WAL. It also counts as applied, because `remote_apply` would otherwise wait for ever.
    pub async fn confirm(&mut self, flushed: Lsn) -> io::Result<()> {
        let now_us = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_micros();
        let (at, now) = (
            flushed.to_be_bytes(),
            (now_us.saturating_sub(EPOCH_US) as u64).to_be_bytes(),
        );
        let update = [&b"r"[..], &at, &at, &at, &now, &[0]].concat();
        self.send(&FromClient::CopyData(&update)).await
    }

    /// Ends the session without a complaint in the server's log.
    pub async fn leave(mut self) {
        // A server that has already gone needs no farewell.
        drop(self.send(&FromClient::Terminate).await);
    }
}

fn parse_size(text: &str) -> Option<u64> {
    let (digits, shift) =
        (text.strip_suffix("MB").map(|digits| (digits, 20))).or(text.strip_suffix("GB").zip(Some(30)))?;
    Some(digits.parse::<u64>().ok()? << shift)
}
