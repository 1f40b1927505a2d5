//! `send`: streams the local primary's WAL to the witness.
//!
//! It confirms a position to Postgres only when the witness has flushed it, and it replies only
//! when the witness does. So `pg_stat_replication` shows the witness itself.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout_at};

use crate::cipher::{LogSecret, Sealer, read_secret};
use crate::header::Header;
use crate::message::{Control, Inbox, Message, Progress};
use crate::order::{Order, Report};
use crate::piece::{LastPiece, MOST_WAL_BYTES};
use crate::replication::{Login, Replication, ServerReader, ServerWriter, StreamEvent};
use crate::start::{choose_start, read_wal};
use crate::tls::{WitnessStream, connect_to_witness};
use crate::{Lsn, invalid_data, limit_time, with_subject};

/// Commits that wait while the synchronous names change go on only at the next reply.
const ASK_EVERY: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// The agent stops waiting much earlier. This only ends a dead connection.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_REFUSAL: Duration = Duration::from_secs(5);
/// While no commit waits, WAL is gathered for this long. That spares both machines a flush for each commit.
const GATHER_FOR: Duration = Duration::from_millis(20);
const POSTGRES: &str = "PostgreSQL";

#[derive(Debug)]
pub struct SendOptions {
    pub socket: PathBuf,
    pub user: String,
    pub tls_dir: PathBuf,
    pub secret_file: PathBuf,
    pub order_file: PathBuf,
    pub report_file: PathBuf,
}

struct Sender<'a> {
    options: &'a SendOptions,
    reported: RefCell<Option<Report>>,
    /// In this term, the primary no longer had the WAL before this position.
    floor: Cell<(u64, Lsn)>,
}

/// A connection to the witness, and the state of its log.
struct Session {
    order: RefCell<Order>,
    header: Header,
    secret: Vec<u8>,
    /// The end of what was sent.
    sent: Cell<Lsn>,
    /// How many answers the witness may still give. It could otherwise keep the primary busy.
    unanswered: Cell<u64>,
}

impl Session {
    async fn send(&self, message: Message, witness: &mut WriteHalf<WitnessStream>) -> io::Result<()> {
        self.unanswered.set(self.unanswered.get() + 1);
        let sent = limit_time(ANSWER_WITHIN, message.send(witness)).await;
        sent.map_err(|error| about_witness(&self.order.borrow())(error))
    }

    /// Returns the witness's next confirmation, which must not be before `flushed`.
    async fn receive(
        &self,
        inbox: &mut Inbox,
        witness: &mut ReadHalf<WitnessStream>,
        flushed: Lsn,
    ) -> io::Result<Progress> {
        let answer = limit_time(ANSWER_WITHIN, inbox.receive(witness)).await;
        let progress = answer.and_then(|answer| match answer {
            Message::Control(Control::Flushed(one)) if (flushed..=self.sent.get()).contains(&one.end) => {
                let left = self.unanswered.get().checked_sub(1);
                self.unanswered
                    .set(left.ok_or_else(|| invalid_data("it answers more often than it is asked"))?);
                Ok(one)
            }
            other => Err(other.into_error()),
        });
        progress.map_err(|error| about_witness(&self.order.borrow())(error))
    }
}

/// The connection to the witness.
struct WitnessLink {
    inbox: Inbox,
    from: ReadHalf<WitnessStream>,
    to: WriteHalf<WitnessStream>,
}

impl WitnessLink {
    async fn ask(&mut self, request: Control) -> io::Result<Message> {
        let exchange = async {
            Message::from(request).send(&mut self.to).await?;
            self.inbox.receive(&mut self.from).await
        };
        limit_time(ANSWER_WITHIN, exchange).await
    }

    async fn open_store(&mut self, header: &Header, keep_from: Lsn) -> io::Result<Option<LastPiece>> {
        let mut header_text = serde_json::to_string(header)?;
        let header = header_text.clone();
        let mut answer = self.ask(Control::Open { header, keep_from }).await?;
        if let Message::Control(Control::Header(text)) = answer {
            header_text = text;
            answer = limit_time(ANSWER_WITHIN, self.inbox.receive(&mut self.from)).await?;
        }
        match answer {
            Message::Piece(piece) => Ok(Some(LastPiece { header_text, piece })),
            Message::Control(Control::End) => Ok(None),
            other @ Message::Control(_) => Err(other.into_error()),
        }
    }
}

/// Why a stream has ended without an error.
#[derive(PartialEq, Eq)]
enum StreamEnd {
    NextTimeline,
    Leave,
}

pub async fn send_forever(options: &SendOptions) {
    tokio::spawn(crate::systemd_beat::beat_forever());
    let sender = Sender {
        options,
        reported: RefCell::default(),
        floor: Cell::default(),
    };
    loop {
        let outcome = match Order::read(&options.order_file) {
            Ok(Some(order)) => sender.carry_out(order).await,
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        let pause = match &outcome {
            Ok(()) => LOOK_EVERY,
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => RETRY_AFTER_REFUSAL,
            Err(_) => RETRY_AFTER,
        };
        sender.publish_report(Report {
            problem: outcome.err().map(|error| error.to_string()),
            ..Report::default()
        });
        sleep(pause).await;
    }
}

impl Sender<'_> {
    fn publish_report(&self, report: Report) {
        if self.reported.borrow().as_ref() == Some(&report) {
            return;
        }
        if let Some(problem) = &report.problem {
            eprintln!("flightmode-wal: {problem}");
        }
        match report.write(&self.options.report_file) {
            // The run directory is not there before the agent's first start.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => eprintln!("flightmode-wal: {}: {error}", self.options.report_file.display()),
            Ok(()) => (),
        }
        self.reported.replace(Some(report));
    }

    async fn connect_to_postgres(&self, order: &Order) -> io::Result<Replication> {
        let login = Login {
            socket: &self.options.socket,
            user: &self.options.user,
            application_name: &order.application_name,
        };
        // A missing socket must not pass for missing WAL.
        let connected = limit_time(ANSWER_WITHIN, Replication::connect(&login)).await;
        connected.map_err(|error| io::Error::other(format!("{POSTGRES}: {error}")))
    }

    /// Sends WAL until the order changes or something fails.
    async fn carry_out(&self, order: Order) -> io::Result<()> {
        let secret = read_secret(&self.options.secret_file)?;
        let witness = connect_to_witness(&self.options.tls_dir, &order.host, order.port).await;
        let (from, to) = tokio::io::split(witness.map_err(about_witness(&order))?);
        let inbox = Inbox::default();
        let mut link = WitnessLink { inbox, from, to };
        let (server, header, end) = self.identify_postgres(&order).await?;
        let at = self.start_log(&order, &secret, server, &mut link, &header, end).await?;
        let mut sealer = LogSecret::derive(&secret, &serde_json::to_vec(&header)?).create_sealer()?;
        let session = Session {
            order: RefCell::new(order),
            header,
            secret,
            sent: Cell::new(at),
            unanswered: Cell::new(0),
        };
        loop {
            match self.stream(&session, &mut sealer, &mut link).await {
                Ok(StreamEnd::NextTimeline) => (),
                Ok(StreamEnd::Leave) => return Ok(()),
                Err(error) => {
                    if error.kind() == io::ErrorKind::NotFound {
                        self.raise_floor(&session, end).await?;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Also returns the header of the server's WAL, and its end.
    async fn identify_postgres(&self, order: &Order) -> io::Result<(Replication, Header, Lsn)> {
        let mut server = self.connect_to_postgres(order).await?;
        let identity = limit_time(ANSWER_WITHIN, server.identify(order.term)).await;
        let (header, end) = identity.map_err(|error| io::Error::other(format!("{POSTGRES}: {error}")))?;
        Ok((server, header, end))
    }

    /// Lets the witness resume or begin a log, and returns the position to send from.
    async fn start_log(
        &self,
        order: &Order,
        secret: &[u8],
        mut server: Replication,
        link: &mut WitnessLink,
        header: &Header,
        end: Lsn,
    ) -> io::Result<Lsn> {
        let (floor_term, floor) = self.floor.get();
        let floor = if floor_term == order.term { floor } else { 0 };
        let begin = header.segment_start(order.keep_from.max(floor).min(end));
        let last_piece = link
            .open_store(header, order.keep_from)
            .await
            .map_err(about_witness(order))?;
        let chosen = choose_start(&mut server, header, secret, last_piece, begin..end);
        let (start, at) = limit_time(ANSWER_WITHIN, chosen)
            .await
            .map_err(with_subject(POSTGRES))?;
        server.writer.leave().await;
        match link.ask(Control::Start(start)).await.map_err(about_witness(order))? {
            Message::Control(Control::Flushed(progress)) if progress.end == at => self.report_progress(progress),
            other => return Err(about_witness(order)(other.into_error())),
        }
        Ok(at)
    }

    /// Bisects for the oldest segment that the server still has. The backups may lack all after it.
    async fn raise_floor(&self, session: &Session, end: Lsn) -> io::Result<()> {
        let (order, size) = (session.order.borrow().clone(), session.header.segment_bytes);
        let (mut low, mut high) = (session.sent.get() / size + 1, end / size);
        while low < high {
            let (middle, mut server) = (low.midpoint(high), self.connect_to_postgres(&order).await?);
            let (timeline, _) = session.header.find_timeline(middle * size);
            match limit_time(ANSWER_WITHIN, read_wal(&mut server, timeline, middle * size, 1)).await {
                Ok(_) => high = middle,
                Err(error) if error.kind() == io::ErrorKind::NotFound => low = middle + 1,
                Err(error) => return Err(with_subject(POSTGRES)(error)),
            }
            server.writer.leave().await;
        }
        self.floor.set((order.term, low * size));
        Ok(())
    }

    fn report_progress(&self, progress: Progress) {
        self.publish_report(Report {
            problem: None,
            begin: Some(progress.begin),
            older_logs: progress.older_logs,
        });
    }

    /// Streams one timeline.
    async fn stream(&self, session: &Session, sealer: &mut Sealer, link: &mut WitnessLink) -> io::Result<StreamEnd> {
        let WitnessLink {
            inbox,
            from: from_witness,
            to: to_witness,
        } = link;
        let order = session.order.borrow().clone();
        let (timeline, until) = session.header.find_timeline(session.sent.get());
        // The witness can delay this connection until another server has the socket.
        let (mut server, header, _) = self.identify_postgres(&order).await?;
        if header != session.header {
            return Ok(StreamEnd::Leave);
        }
        let started = limit_time(ANSWER_WITHIN, server.start_stream(timeline, session.sent.get())).await;
        started.map_err(with_subject(POSTGRES))?;
        let Replication { mut reader, mut writer } = server;
        let mut flushed = 0;
        let ended = tokio::select! {
            ended = forward_wal(session, sealer, &mut reader, to_witness, until) => ended,
            failed = self.confirm_wal(session, inbox, from_witness, &mut writer, &mut flushed) => failed,
            changed = self.watch_order(session) => changed,
        };
        writer.leave().await;
        // Closing with unread answers would reset the connection, and drop the WAL that is under way.
        let deadline = Instant::now() + RETRY_AFTER;
        while matches!(ended, Ok(StreamEnd::Leave)) && flushed < session.sent.get() {
            match timeout_at(deadline, session.receive(inbox, from_witness, flushed)).await {
                Ok(Ok(progress)) => flushed = progress.end,
                _ => break,
            }
        }
        ended
    }

    async fn confirm_wal(
        &self,
        session: &Session,
        inbox: &mut Inbox,
        from_witness: &mut ReadHalf<WitnessStream>,
        server: &mut ServerWriter,
        flushed: &mut Lsn,
    ) -> io::Result<StreamEnd> {
        loop {
            let progress = session.receive(inbox, from_witness, *flushed).await?;
            *flushed = progress.end;
            if server.confirm(progress.end).await.is_err() {
                // The server's last message says why, and `forward_wal` is about to read it.
                sleep(ANSWER_WITHIN).await;
                return Err(io::Error::other(format!("{POSTGRES} has closed the connection")));
            }
            self.report_progress(progress);
        }
    }

    /// Returns when the connection no longer fits the order or the secret.
    async fn watch_order(&self, session: &Session) -> io::Result<StreamEnd> {
        loop {
            sleep(ASK_EVERY).await;
            let next =
                Order::read(&self.options.order_file)?.filter(|next| session.order.borrow().has_same_target(next));
            let Some(next) = next else {
                return Ok(StreamEnd::Leave);
            };
            // A missing secret must not pass for missing WAL.
            if read_secret(&self.options.secret_file).map_err(io::Error::other)? != session.secret {
                return Ok(StreamEnd::Leave);
            }
            session.order.replace(next);
        }
    }
}

fn about_witness(order: &Order) -> impl FnOnce(io::Error) -> io::Error + use<> {
    with_subject(format!("the witness at {}, port {}", order.host, order.port))
}

/// Seals and sends the server's WAL before `until`, and asks the witness for signs of life.
async fn forward_wal(
    session: &Session,
    sealer: &mut Sealer,
    server: &mut ServerReader,
    witness: &mut WriteHalf<WitnessStream>,
    until: Lsn,
) -> io::Result<StreamEnd> {
    let mut ticks = interval(ASK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut wal, mut next_read) = (Vec::new(), None);
    loop {
        let is_stopping = gather_wal(server, session.sent.get(), until, &mut wal).map_err(with_subject(POSTGRES))?;
        let is_small = (1..MOST_WAL_BYTES / 8).contains(&wal.len());
        if is_small && !session.order.borrow().is_awaited {
            next_read = Some(Instant::now() + GATHER_FOR);
        }
        let mut rest = &wal[..];
        while !rest.is_empty() {
            let at = session.sent.get();
            let room = session.header.segment_bytes - at % session.header.segment_bytes;
            let (part, later) = rest.split_at(rest.len().min(MOST_WAL_BYTES).min(room as usize));
            session.sent.set(at + part.len() as u64);
            session.send(Message::Piece(sealer.seal(at, part)), witness).await?;
            rest = later;
        }
        wal.clear();
        if session.sent.get() == until {
            return Ok(StreamEnd::NextTimeline);
        }
        if is_stopping {
            return Ok(StreamEnd::Leave);
        }
        if let Some(moment) = next_read.take() {
            // A waiting runtime would wake for each message of the server, and so for each commit.
            std::thread::sleep(moment.saturating_duration_since(Instant::now()));
            tokio::task::yield_now().await;
        }
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                let keep = Message::from(Control::Keep(session.order.borrow().keep_from));
                session.send(keep, witness).await?;
            }
            read = server.read_more() => read.map_err(with_subject(POSTGRES))?,
        }
    }
}

/// Takes the WAL that has arrived, from `from` to at most `until`. Returns whether the server stops.
fn gather_wal(server: &mut ServerReader, from: Lsn, until: Lsn, wal: &mut Vec<u8>) -> io::Result<bool> {
    while from + (wal.len() as u64) < until {
        let at = from + wal.len() as u64;
        match server.take_event()? {
            Some(StreamEvent::Wal(start, _)) if start != at => return Err(invalid_data("its WAL has a hole")),
            Some(StreamEvent::Wal(_, more)) => {
                wal.extend_from_slice(&more[..(more.len() as u64).min(until - at) as usize]);
            }
            Some(StreamEvent::Stopping) => return Ok(true),
            Some(StreamEvent::Other) => (),
            None => break,
        }
    }
    Ok(false)
}
