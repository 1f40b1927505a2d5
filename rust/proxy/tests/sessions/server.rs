//! A fake server. It accepts every login, and answers each statement with its SQL as a row.
//!
//! On request it corrupts its answers. It counts a fault if the proxy sends anything but valid
//! messages.

use std::collections::HashMap;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use flightmode_wire::client::{FromClient, Parse, StatementOrPortal};
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::server::{Authentication, FromServer, TxStatus};
use flightmode_wire::startup::{CancelKey, StartupPacket};
use flightmode_wire::{ConnectionStage, FrameRules, Peer};

use crate::dice::{Dice, spoil};

/// A fake server's behaviour and its records.
#[derive(Default)]
pub struct Sham {
    pub hostile: AtomicBool,
    pub seed: AtomicU64,
    /// How often the proxy has sent invalid bytes.
    pub faults: AtomicUsize,
    pub sessions: AtomicUsize,
    /// Each statement, with the number of its session.
    pub texts: Mutex<Vec<(u64, String)>>,
    /// Each session's socket, by its number.
    pub streams: Mutex<HashMap<u64, Weak<TcpStream>>>,
}

impl Sham {
    /// Serves on a free port until the process exits.
    pub fn start() -> (Arc<Self>, u16) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("its own port").port();
        let sham = Arc::new(Self::default());
        let served = Arc::clone(&sham);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let sham = Arc::clone(&served);
                std::thread::spawn(move || {
                    // A broken connection just ends.
                    let _ = sham.serve(stream);
                });
            }
        });
        (sham, port)
    }

    fn serve(&self, stream: TcpStream) -> std::io::Result<()> {
        let stream = Arc::new(stream);
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        stream.set_nodelay(true)?;
        let mut unread = Vec::new();
        loop {
            match StartupPacket::read(&unread) {
                Ok(Some((StartupPacket::Startup(_), length))) => {
                    unread.drain(..length);
                    break;
                }
                Ok(None) => more(&stream, &mut unread)?,
                _ => return Ok(()),
            }
        }
        let number = self.sessions.fetch_add(1, Ordering::Relaxed) as u64;
        let mut streams = self.streams.lock().expect("nobody fails with it");
        streams.insert(number, Arc::downgrade(&stream));
        drop(streams);
        let mut dice = Dice::new(self.seed.load(Ordering::Relaxed) ^ (number << 20));
        let mut out = greeting(number);
        let mut session = Session::default();
        let mut sends = true;
        loop {
            // Like a real server, it buffers its output until a message asks for it.
            if sends && !out.is_empty() {
                let spoils = self.hostile.load(Ordering::Relaxed) && dice.roll(8) == 0;
                if spoils {
                    out = spoil(&out, &mut dice);
                }
                (&*stream).write_all(&out)?;
                out.clear();
                // Sometimes close in the middle of an answer.
                if spoils && dice.roll(3) == 0 {
                    return Ok(());
                }
            }
            let rules = FrameRules::new(Peer::Client, ConnectionStage::Session);
            match rules.peek_header(&unread) {
                Ok(Some(frame)) if unread.len() >= frame.len => {
                    let bytes: Vec<u8> = unread.drain(..frame.len).collect();
                    match FromClient::read(bytes[0], &bytes[5..]) {
                        Ok(FromClient::Terminate) => return Ok(()),
                        Ok(message) => {
                            self.note(number, &message);
                            session.answer(&message, &mut out);
                            sends = asks_to_send(&message);
                        }
                        Err(_) => self.fault(),
                    }
                }
                Ok(_) => more(&stream, &mut unread)?,
                Err(_) => {
                    self.fault();
                    return Ok(());
                }
            }
        }
    }

    fn note(&self, session: u64, message: &FromClient) {
        if let FromClient::Query(sql) | FromClient::Parse(Parse { sql, .. }) = message {
            let text = String::from_utf8_lossy(sql).into_owned();
            self.texts.lock().expect("nobody fails with it").push((session, text));
        }
    }

    fn fault(&self) {
        self.faults.fetch_add(1, Ordering::Relaxed);
    }
}

fn asks_to_send(message: &FromClient) -> bool {
    !matches!(
        message,
        FromClient::Parse(_)
            | FromClient::Bind(_)
            | FromClient::Describe(_)
            | FromClient::Execute { .. }
            | FromClient::Close(_)
    )
}

fn more(mut stream: &TcpStream, unread: &mut Vec<u8>) -> std::io::Result<()> {
    let mut space = [0; 16384];
    let length = stream.read(&mut space)?;
    if length == 0 {
        return Err(std::io::ErrorKind::UnexpectedEof.into());
    }
    unread.extend_from_slice(&space[..length]);
    Ok(())
}

fn greeting(number: u64) -> Vec<u8> {
    let mut out = Vec::new();
    FromServer::Authentication(Authentication::Ok).write(&mut out);
    for (name, value) in [
        ("server_version", "15.0"),
        ("in_hot_standby", "off"),
        ("standard_conforming_strings", "on"),
        ("client_encoding", "UTF8"),
    ] {
        let (name, value) = (name.as_bytes(), value.as_bytes());
        FromServer::ParameterStatus { name, value }.write(&mut out);
    }
    let key = CancelKey::new(number as u32, &[7; 4]).expect("four bytes are a key");
    FromServer::BackendKeyData(key).write(&mut out);
    FromServer::ReadyForQuery(TxStatus::Idle).write(&mut out);
    out
}

/// The part of a session's state that the answers need.
struct Session {
    status: TxStatus,
    skipping: bool,
    copying: bool,
    sql: Vec<u8>,
    statements: std::collections::HashMap<Vec<u8>, Vec<u8>>,
}

impl Default for Session {
    fn default() -> Self {
        Self {
            status: TxStatus::Idle,
            skipping: false,
            copying: false,
            sql: Vec::new(),
            statements: std::collections::HashMap::default(),
        }
    }
}

impl Session {
    fn answer(&mut self, message: &FromClient, out: &mut Vec<u8>) {
        if self.skipping && *message != FromClient::Sync {
            return;
        }
        match *message {
            FromClient::Query(sql) => {
                self.statements.remove(&b""[..]);
                if matches!(sql, b"deallocate all" | b"discard all") {
                    self.statements.clear();
                }
                self.copying = sql.starts_with(b"copy");
                if self.copying {
                    FromServer::CopyIn(&[0, 0, 0]).write(out);
                    return;
                }
                if String::from_utf8_lossy(sql).contains("'standard_conforming_strings','off'") {
                    let (name, value) = (b"standard_conforming_strings", b"off");
                    FromServer::ParameterStatus { name, value }.write(out);
                }
                if sql.starts_with(b"fail") {
                    self.fail(out);
                    self.skipping = false;
                } else {
                    if sql.starts_with(b"select") {
                        FromServer::RowDescription(&[0, 0]).write(out);
                    }
                    self.run(sql, out);
                }
                FromServer::ReadyForQuery(self.status).write(out);
            }
            // A server takes one statement in a Parse.
            FromClient::Parse(parse) if parse.sql.starts_with(b"fail") || parse.sql.contains(&b';') => {
                self.fail(out);
            }
            FromClient::Parse(parse) => {
                self.statements.insert(parse.name.to_vec(), parse.sql.to_vec());
                FromServer::ParseComplete.write(out);
            }
            FromClient::Bind(bind) => match self.statements.get(bind.statement) {
                Some(sql) => {
                    self.sql.clone_from(sql);
                    FromServer::BindComplete.write(out);
                }
                None => self.fail(out),
            },
            FromClient::Describe(StatementOrPortal::Portal(_)) if self.sql.starts_with(b"select") => {
                FromServer::RowDescription(&[0, 0]).write(out);
            }
            FromClient::Describe(StatementOrPortal::Portal(_)) => FromServer::NoData.write(out),
            FromClient::Describe(StatementOrPortal::Statement(_)) => {
                FromServer::ParameterDescription(&[0, 0]).write(out);
                FromServer::NoData.write(out);
            }
            FromClient::Execute { portal: b"fm_read", .. } => FromServer::CommandComplete(b"SELECT 0").write(out),
            FromClient::Execute { .. } => {
                let sql = std::mem::take(&mut self.sql);
                self.run(&sql, out);
            }
            FromClient::Close(object) => {
                if let StatementOrPortal::Statement(name) = object {
                    self.statements.remove(name);
                }
                FromServer::CloseComplete.write(out);
            }
            FromClient::Sync => {
                self.skipping = false;
                if !self.copying {
                    FromServer::ReadyForQuery(self.status).write(out);
                }
            }
            FromClient::FunctionCall(_) => {
                FromServer::FunctionCallResponse(&[0xff; 4]).write(out);
                FromServer::ReadyForQuery(self.status).write(out);
            }
            FromClient::CopyDone | FromClient::CopyFail(_) if self.copying => {
                self.copying = false;
                FromServer::CommandComplete(b"COPY 1").write(out);
                FromServer::ReadyForQuery(self.status).write(out);
            }
            _ => (),
        }
    }

    fn run(&mut self, sql: &[u8], out: &mut Vec<u8>) {
        let (tag, status) = match sql {
            b"begin" => (&b"BEGIN"[..], TxStatus::Open),
            b"commit" => (&b"COMMIT"[..], TxStatus::Idle),
            b"rollback" => (&b"ROLLBACK"[..], TxStatus::Idle),
            _ => (&b"SELECT 1"[..], self.status),
        };
        if tag == b"SELECT 1" {
            FromServer::DataRow(sql).write(out);
        }
        self.status = status;
        FromServer::CommandComplete(tag).write(out);
    }

    fn fail(&mut self, out: &mut Vec<u8>) {
        self.skipping = true;
        if self.status == TxStatus::Open {
            self.status = TxStatus::Failed;
        }
        ErrorFields::new("ERROR", "22012", "division by zero").write_error(out);
    }
}
