//! `send`: streams the local primary's WAL to the witness.
//!
//! It confirms a position to Postgres only when the witness has flushed it, and it replies only
//! when the witness does. So `pg_stat_replication` shows the witness itself.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::{interval, sleep, sleep_until, Instant, MissedTickBehavior};

use crate::cipher::{read_secret, LogSecret, Sealer};
use crate::header::Header;
use crate::message::{Control, Inbox, Message, Progress, Start};
use crate::order::{Order, Report};
use crate::piece::{Piece, MOST_WAL_BYTES};
use crate::replication::{Login, Replication, ServerReader, ServerWriter, StreamEvent};
use crate::tls::{connect_to_witness, WitnessStream};
use crate::{invalid_data, limit_time, with_subject, Lsn};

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
}

/// Why a stream has ended without an error.
#[derive(PartialEq, Eq)]
enum StreamEnd {
    NextTimeline,
    Leave,
}

pub async fn send_forever(options: &SendOptions) {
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
        let (mut from_witness, mut to_witness) = tokio::io::split(witness.map_err(about_witness(&order))?);
        let mut server = self.connect_to_postgres(&order).await?;
        let identity = limit_time(ANSWER_WITHIN, server.identify(order.term)).await;
        let (header, end) = identity.map_err(with_subject(POSTGRES))?;
        let log_secret = LogSecret::derive(&secret, &serde_json::to_vec(&header)?);
        let (floor_term, floor) = self.floor.get();
        let floor = if floor_term == order.term { floor } else { 0 };
        let begin = header.segment_start(order.keep_from.max(floor).min(end));

        let mut inbox = Inbox::default();
        let open = Control::Open {
            header: serde_json::to_string(&header)?,
            keep_from: order.keep_from,
        };
        let last_piece = match ask_witness(&order, &mut inbox, &mut from_witness, &mut to_witness, open).await? {
            Message::Piece(piece) => Some(piece),
            Message::Control(Control::End) => None,
            other @ Message::Control(_) => return Err(about_witness(&order)(other.into_error())),
        };
        let chosen = choose_start(&mut server, &header, &log_secret, last_piece, begin..end);
        let (start, at) = limit_time(ANSWER_WITHIN, chosen)
            .await
            .map_err(with_subject(POSTGRES))?;
        server.writer.leave().await;
        match ask_witness(
            &order,
            &mut inbox,
            &mut from_witness,
            &mut to_witness,
            Control::Start(start),
        )
        .await?
        {
            Message::Control(Control::Flushed(progress)) if progress.end == at => self.report_progress(progress),
            other => return Err(about_witness(&order)(other.into_error())),
        }

        let (term, mut sealer) = (order.term, log_secret.create_sealer()?);
        let session = Session {
            order: RefCell::new(order),
            header,
            secret,
            sent: Cell::new(at),
        };
        loop {
            let streamed = self.stream(&session, &mut sealer, &mut inbox, &mut from_witness, &mut to_witness);
            match streamed.await {
                Ok(StreamEnd::NextTimeline) => (),
                Ok(StreamEnd::Leave) => return Ok(()),
                Err(error) => {
                    if error.kind() == io::ErrorKind::NotFound {
                        let next = session.header.segment_start(session.sent.get()) + session.header.segment_bytes;
                        self.floor.set((term, end.max(next)));
                    }
                    return Err(error);
                }
            }
        }
    }

    fn report_progress(&self, progress: Progress) {
        self.publish_report(Report {
            problem: None,
            begin: Some(progress.begin),
            older_logs: progress.older_logs,
        });
    }

    /// Streams one timeline.
    async fn stream(
        &self,
        session: &Session,
        sealer: &mut Sealer,
        inbox: &mut Inbox,
        from_witness: &mut ReadHalf<WitnessStream>,
        to_witness: &mut WriteHalf<WitnessStream>,
    ) -> io::Result<StreamEnd> {
        let order = session.order.borrow().clone();
        let (timeline, until) = session.header.find_timeline(session.sent.get());
        let mut server = self.connect_to_postgres(&order).await?;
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
        while matches!(ended, Ok(StreamEnd::Leave)) && flushed < session.sent.get() {
            match limit_time(RETRY_AFTER, inbox.receive(from_witness)).await {
                Ok(Message::Control(Control::Flushed(progress))) if progress.end > flushed => flushed = progress.end,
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
            let answer = limit_time(ANSWER_WITHIN, inbox.receive(from_witness)).await;
            let progress = answer.and_then(|answer| match answer {
                Message::Control(Control::Flushed(one)) if (*flushed..=session.sent.get()).contains(&one.end) => {
                    Ok(one)
                }
                other => Err(other.into_error()),
            });
            let progress = progress.map_err(|error| about_witness(&session.order.borrow())(error))?;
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

fn about_witness(order: &Order) -> impl FnOnce(io::Error) -> io::Error {
    with_subject(format!("the witness at {}, port {}", order.host, order.port))
}

async fn ask_witness(
    order: &Order,
    inbox: &mut Inbox,
    from: &mut ReadHalf<WitnessStream>,
    to: &mut WriteHalf<WitnessStream>,
    request: Control,
) -> io::Result<Message> {
    let exchange = async {
        Message::from(request).send(to).await?;
        inbox.receive(from).await
    };
    limit_time(ANSWER_WITHIN, exchange).await.map_err(about_witness(order))
}

/// Chooses whether the witness's log goes on, and returns the position to send from.
///
/// It goes on only if its last piece equals the server's WAL. A machine that was reset to a snapshot
/// writes other WAL at the same positions, in the same term and timeline.
async fn choose_start(
    server: &mut Replication,
    header: &Header,
    secret: &LogSecret,
    last_piece: Option<Piece>,
    wanted: std::ops::Range<Lsn>,
) -> io::Result<(Start, Lsn)> {
    let (begin, diverge) = (
        (Start::Begin(wanted.start), wanted.start),
        (Start::Diverge(wanted.start), wanted.start),
    );
    let Some((theirs, piece)) = last_piece.and_then(|piece| Some((secret.open(&piece).ok()?, piece))) else {
        return Ok(begin);
    };
    if piece.end() > wanted.end {
        return Ok(diverge);
    }
    if piece.end() < wanted.start {
        return Ok(begin);
    }
    match read_wal(server, header.find_timeline(piece.start).0, piece.start, theirs.len()).await {
        Ok(ours) if ours == theirs => Ok((Start::Resume, piece.end())),
        Ok(_) => Ok(diverge),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(begin),
        Err(error) => Err(error),
    }
}

async fn read_wal(server: &mut Replication, timeline: u32, from: Lsn, length: usize) -> io::Result<Vec<u8>> {
    server.start_stream(timeline, from).await?;
    let mut wal = Vec::new();
    while wal.len() < length {
        match server.reader.take_event()? {
            Some(StreamEvent::Wal(_, more)) => wal.extend_from_slice(more),
            Some(_) => (),
            None => server.reader.read_more().await?,
        }
    }
    wal.truncate(length);
    Ok(wal)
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
    let about = |error| about_witness(&session.order.borrow())(error);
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
            Message::Piece(sealer.seal(at, part))
                .send(witness)
                .await
                .map_err(about)?;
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
            sleep_until(moment).await;
        }
        tokio::select! {
            biased;
            _ = ticks.tick() => {
                let keep = Message::from(Control::Keep(session.order.borrow().keep_from));
                keep.send(witness).await.map_err(about)?;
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
