//! `serve`: the witness's side. It has a thread for each connection, because it waits for the disk.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustls::{ServerConnection, StreamOwned};

use crate::log::Log;
use crate::message::{Control, Inbox, Message};
use crate::store::{Store, choose_log, read_logs};
use crate::{Lsn, tls, with_subject};

const MOST_CONNECTIONS: usize = 32;
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// A sender asks ten times a second. A fetch may wait for its own disk.
const IDLE_WITHIN: Duration = Duration::from_secs(30);
/// A flush follows after this many bytes at the latest, so that a sender that catches up sees progress.
const FLUSH_EVERY_BYTES: u64 = 1 << 20;

#[derive(Debug)]
pub struct ServeOptions {
    pub host: String,
    pub port: u16,
    pub tls_dir: PathBuf,
    pub store_dir: PathBuf,
    /// The names of the database nodes. No other certificate is admitted.
    pub nodes: Vec<String>,
    /// A revocation list in DER. It may be missing.
    pub crl_file: Option<PathBuf>,
    pub most_bytes: Option<u64>,
}

struct Shared {
    options: ServeOptions,
    store: Mutex<Store>,
}

impl Shared {
    fn lock_store(&self) -> MutexGuard<'_, Store> {
        // After a panic the state in memory is unknown. A new process reads it from the disk.
        self.store.lock().unwrap_or_else(|_| std::process::abort())
    }

    fn read_logs(&self) -> io::Result<Vec<Log>> {
        let _no_trim_meanwhile = self.lock_store();
        read_logs(&self.options.store_dir)
    }
}

pub fn serve_store(options: ServeOptions) -> io::Result<()> {
    let (dir, address) = (&options.store_dir, (options.host.as_str(), options.port));
    let locked_dir = std::fs::File::open(dir).map_err(with_subject(dir.display()))?;
    locked_dir
        .try_lock()
        .map_err(|_| io::Error::other(format!("another process serves {}", dir.display())))?;
    tls::build_server_config(&options.tls_dir)?;
    let listener = TcpListener::bind(address).map_err(with_subject(format!("port {}", options.port)))?;
    let store = Mutex::new(Store::new(dir, options.most_bytes));
    let shared = Arc::new(Shared { options, store });
    let watched = Arc::downgrade(&shared);
    std::thread::Builder::new().spawn(move || {
        // A thread that is stuck with the store's lock ends the beats.
        while watched.upgrade().map(|shared| drop(shared.lock_store())).is_some() {
            crate::systemd_beat::send_beat();
            std::thread::sleep(crate::systemd_beat::BEAT_EVERY);
        }
    })?;
    loop {
        let (socket, peer) = match listener.accept() {
            Ok(accepted) => accepted,
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => continue,
            Err(error) => return Err(error),
        };
        if Arc::strong_count(&shared) > MOST_CONNECTIONS {
            continue;
        }
        let shared = Arc::clone(&shared);
        std::thread::Builder::new().spawn(move || match serve_connection(&shared, socket) {
            Err(error) if !has_peer_left(&error) => {
                eprintln!("flightmode-wal: {}: {}", peer.ip(), describe_error(&error));
            }
            _ => (),
        })?;
    }
}

/// Linux reports a socket's timeout as "Resource temporarily unavailable".
fn describe_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::WouldBlock => "the connection was silent for too long".to_owned(),
        _ => error.to_string(),
    }
}

fn has_peer_left(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

fn serve_connection(shared: &Shared, socket: TcpStream) -> io::Result<()> {
    let mut peer = Peer::accept(&shared.options, socket)?;
    let outcome = answer_request(shared, &mut peer);
    if let Some(error) = outcome.as_ref().err().filter(|error| !has_peer_left(error)) {
        peer.refuse(error)?;
    }
    outcome
}

fn answer_request(shared: &Shared, peer: &mut Peer) -> io::Result<()> {
    let certificate = peer.stream.conn.peer_certificates().and_then(<[_]>::first);
    let revoked = shared
        .options
        .crl_file
        .as_deref()
        .map_or(Ok(Vec::new()), tls::read_revoked_serials)?;
    let name = certificate.and_then(|certificate| tls::read_valid_name(certificate, &revoked));
    if !name.is_some_and(|name| shared.options.nodes.contains(&name)) {
        return Err(io::Error::other(
            "it does not know this certificate as a database node's",
        ));
    }
    match peer.receive()? {
        Message::Control(Control::Open { header, keep_from }) => receive_wal(shared, peer, &header, keep_from),
        Message::Control(Control::CutTail { log, fork, end }) => {
            shared.lock_store().note_cut_tail(log, fork, end);
            peer.send(&Control::End.into())
        }
        Message::Control(Control::List) => {
            let logs = shared.read_logs()?.iter().map(Log::summarize).collect();
            peer.send(&Control::Logs(logs).into())
        }
        Message::Control(Control::Fetch { log, from }) => {
            let log = choose_log(shared.read_logs()?, log)?;
            let mut pieces = log.read_pieces(from);
            peer.send(&Control::Header(log.header_text).into())?;
            while let Some(piece) = pieces.read_piece()? {
                peer.send(&Message::Piece(piece))?;
            }
            peer.send(&Control::End.into())
        }
        other => Err(other.into_error()),
    }
}

fn receive_wal(shared: &Shared, peer: &mut Peer, header: &str, keep_from: Lsn) -> io::Result<()> {
    let (writer, last_piece) = shared.lock_store().open(header.to_owned(), keep_from)?;
    if let Some(last) = last_piece.as_ref().filter(|last| last.header_text != header) {
        peer.send(&Control::Header(last.header_text.clone()).into())?;
    }
    peer.send(&last_piece.map_or(Control::End.into(), |last| Message::Piece(last.piece)))?;
    match peer.receive()? {
        Message::Control(Control::Start(start)) => shared.lock_store().start(&writer, start)?,
        other => return Err(other.into_error()),
    }
    loop {
        let progress = shared.lock_store().flush(&writer)?;
        peer.send(&Control::Flushed(progress).into())?;
        let (mut next, mut bytes, mut keep) = (Some(peer.receive()?), 0, None);
        while let Some(message) = next {
            match message {
                Message::Piece(piece) => bytes += shared.lock_store().append(&writer, piece)?,
                Message::Control(Control::Keep(from)) => keep = Some(from),
                other @ Message::Control(_) => return Err(other.into_error()),
            }
            next = if bytes < FLUSH_EVERY_BYTES {
                peer.receive_if_ready()?
            } else {
                None
            };
        }
        // A trim flushes. With one for each order, a slow disk would never reach the answer.
        if let Some(from) = keep {
            shared.lock_store().trim(&writer, from)?;
        }
    }
}

struct Peer {
    stream: StreamOwned<ServerConnection, TcpStream>,
    inbox: Inbox,
    buffer: Vec<u8>,
}

impl Peer {
    fn accept(options: &ServeOptions, mut socket: TcpStream) -> io::Result<Self> {
        let config = tls::build_server_config(&options.tls_dir)?;
        let mut session = ServerConnection::new(config).map_err(io::Error::other)?;
        socket.set_nodelay(true)?;
        socket.set_write_timeout(Some(IDLE_WITHIN))?;
        let deadline = Instant::now() + HANDSHAKE_WITHIN;
        // `complete_io` would give each byte of a stranger the whole time again.
        while session.is_handshaking() {
            let left = deadline.checked_duration_since(Instant::now());
            socket.set_read_timeout(Some(left.ok_or(io::ErrorKind::TimedOut)?))?;
            if session.read_tls(&mut socket)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let processed = session.process_new_packets().map_err(io::Error::other);
            while session.wants_write() {
                session.write_tls(&mut socket)?;
            }
            processed?;
        }
        socket.set_read_timeout(Some(IDLE_WITHIN))?;
        Ok(Self {
            stream: StreamOwned::new(session, socket),
            inbox: Inbox::default(),
            buffer: vec![0; 16 << 10],
        })
    }

    fn send(&mut self, message: &Message) -> io::Result<()> {
        self.stream.write_all(&message.encode())?;
        self.stream.flush()
    }

    fn receive(&mut self) -> io::Result<Message> {
        loop {
            if let Some(message) = self.inbox.take_message()? {
                return Ok(message);
            }
            match self.stream.read(&mut self.buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => self.inbox.add(&self.buffer[..count]),
            }
        }
    }

    fn receive_if_ready(&mut self) -> io::Result<Option<Message>> {
        self.stream.sock.set_nonblocking(true)?;
        let received = self.receive();
        self.stream.sock.set_nonblocking(false)?;
        match received {
            // The caller still flushes what a primary has sent before it died.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock || has_peer_left(&error) => Ok(None),
            received => received.map(Some),
        }
    }

    /// Says why, and reads on for a moment: closing with unread bytes would reset the connection.
    fn refuse(&mut self, why: &io::Error) -> io::Result<()> {
        self.send(&Control::Refused(describe_error(why)).into())?;
        self.stream.sock.set_read_timeout(Some(HANDSHAKE_WITHIN))?;
        let deadline = Instant::now() + HANDSHAKE_WITHIN;
        while Instant::now() < deadline && self.stream.sock.read(&mut self.buffer).is_ok_and(|count| count > 0) {}
        Ok(())
    }
}
