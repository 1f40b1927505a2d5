//! The admin console: a virtual database that accepts `PgBouncer`'s commands.
//!
//! It supports only the simple query protocol, which psql uses. Its figures are sums over all
//! shards.

mod listeners;
mod replay;
mod show;
mod stats;
mod table;

use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::BytesMut;
use flightmode_wire::client::FromClient;
use flightmode_wire::error_fields::ErrorFields;
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use flightmode_wire::server::{Authentication, FromServer, TxStatus};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::commands::{AdminCommand, CommandOutcome};
use crate::config::{AdminConfig, AuthMethod, Config, HbaRule, RuleType, SocketKind};
use crate::events::ProxyEvent;
use crate::login::{ClientKind, LoggedInClient, LoginAttempt};
use crate::net::stream::Stream;
use crate::relay::client_details;
use crate::shard_state::{ConsoleClient, ShardState, refuse_client};
use crate::stats::PoolStats;

/// The console's database name.
pub const DATABASE: &str = "flightmode";
/// The longest command, in bytes.
const LONGEST: usize = 16 << 10;
/// How often PAUSE checks whether all servers are closed.
const LOOK: Duration = Duration::from_millis(20);
const DRAIN_WITHIN_S: f64 = 60.0;

const HELP: &str = "
  SHOW HELP|POOLS|CLIENTS|SERVERS|STATS|DATABASES|USERS|CONFIG|TOPOLOGY
  SHOW STATS_TOTALS|STATS_AVERAGES|TOTALS
  SHOW LISTENERS|LISTS|MEM|REPLAY|STATE|VERSION
  PAUSE [db]      wait for running work, then close the servers; clients wait
  RESUME [db]
  RECONNECT [db]  replace each server once it is idle
  KILL [db]       close clients and servers at once; new clients wait for RESUME
  KILL_CLIENT id  close one client, by its id in SHOW CLIENTS
  DRAIN [seconds] refuse new clients; close each client between transactions
  RELOAD          read the settings again
  SHUTDOWN        stop the proxy";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConsoleRights {
    Admin,
    /// May only run SHOW.
    Stats,
}

/// A parsed console command.
#[derive(Debug, PartialEq)]
enum ConsoleCommand {
    Nothing,
    Show(String),
    Do(&'static str, AdminCommand),
    Reload,
    Shutdown,
}

/// An error of the console.
#[derive(Debug, PartialEq)]
struct ConsoleError {
    sqlstate: &'static str,
    message: String,
}

fn console_error(sqlstate: &'static str, message: impl Into<String>) -> ConsoleError {
    ConsoleError {
        sqlstate,
        message: message.into(),
    }
}

/// Whether this database name means the console.
pub fn is_console(config: &Config, database: &str) -> bool {
    database == DATABASE || config.admin.names.iter().any(|name| name == database)
}

/// The configuration for a login through the console's Unix socket. Anybody who can open that
/// socket is trusted.
pub fn unix_socket_config(config: &Config) -> Config {
    let mut open = config.clone();
    open.auth.rules = vec![HbaRule {
        kind: RuleType::Local,
        database: [&config.admin.names[..], &[DATABASE.to_owned()]].concat().join(","),
        user: "all".to_owned(),
        address: None,
        method: AuthMethod::Trust,
    }];
    open
}

fn find_rights(admin: &AdminConfig, user: &str, kind: SocketKind) -> Option<ConsoleRights> {
    let named = |users: &[String]| users.iter().any(|name| name == user);
    match (kind.admin || named(&admin.users), named(&admin.stats_users)) {
        (true, _) => Some(ConsoleRights::Admin),
        (false, true) => Some(ConsoleRights::Stats),
        (false, false) => None,
    }
}

/// Serves a console connection until it closes.
pub async fn serve(
    guest: LoggedInClient,
    shard: &Rc<ShardState>,
    config: &Config,
    kind: SocketKind,
    address: Option<SocketAddr>,
) {
    let who = LoginAttempt::new(address, ClientKind::Person);
    let Some(rights) = find_rights(&config.admin, &guest.user, kind) else {
        let words = format!(
            "user \"{}\" is in neither proxy.admin_users nor proxy.stats_users",
            guest.user
        );
        return refuse_client(guest.stream, shard, "42501", &words, &who).await;
    };
    let id = shard.next_client_id();
    let operator = ConsoleClient {
        database: guest.database.clone(),
        address: address.map_or_default(|address| address.ip().to_string()),
        about: client_details(&guest, shard, address),
    };
    shard.operators.borrow_mut().insert(id, operator);
    let mut console = Console {
        stream: guest.stream,
        unread: guest.unread,
        user: guest.user,
        shard: Rc::clone(shard),
        rights,
        skipping: false,
    };
    if let Err(wrong) = console.run().await {
        tracing::debug!(client = who.address, "the console ended: {wrong}");
    }
    shard.operators.borrow_mut().remove(&id);
}

struct Console {
    stream: Stream,
    unread: BytesMut,
    user: String,
    shard: Rc<ShardState>,
    rights: ConsoleRights,
    /// After an error, extended-protocol messages are skipped until the next Sync.
    skipping: bool,
}

impl Console {
    async fn run(&mut self) -> std::io::Result<()> {
        let mut rules = FrameRules::new(Peer::Client, ConnectionStage::Session);
        rules.longest = LONGEST;
        self.finish_login().await?;
        loop {
            let frame = match rules.peek_header(&self.unread) {
                Ok(frame) => frame,
                Err(wrong) => return self.send_fatal(&wrong.to_string()).await,
            };
            let whole = frame.filter(|frame| self.unread.len() >= frame.len);
            let Some(frame) = whole else {
                if self.stream.read_buf(&mut self.unread).await? == 0 {
                    return Ok(());
                }
                continue;
            };
            let message = self.unread.split_to(frame.len);
            let Ok(message) = FromClient::read(frame.tag, &message[5..]) else {
                return self.send_fatal("malformed message").await;
            };
            let mut out = Vec::new();
            match message {
                FromClient::Terminate => return Ok(()),
                FromClient::Query(text) => {
                    let text = String::from_utf8_lossy(text).into_owned();
                    if let Err(wrong) = self.run_query(&text, &mut out).await {
                        let report = ErrorFields::new("ERROR", wrong.sqlstate, &wrong.message);
                        report.with_field(b'H', "Try SHOW HELP.").write_error(&mut out);
                    }
                    write_ready(&mut out);
                }
                FromClient::Sync => {
                    self.skipping = false;
                    write_ready(&mut out);
                }
                _ if !std::mem::replace(&mut self.skipping, true) => {
                    let words = "the console supports only the simple query protocol";
                    ErrorFields::new("ERROR", "0A000", words).write_error(&mut out);
                }
                _ => (),
            }
            self.stream.write_all(&out).await?;
            self.stream.flush().await?;
        }
    }

    async fn finish_login(&mut self) -> std::io::Result<()> {
        let mut out = Vec::new();
        FromServer::Authentication(Authentication::Ok).write(&mut out);
        let version = format!("{}-flightmode", env!("CARGO_PKG_VERSION"));
        let told = [
            ("server_version", version.as_str()),
            ("server_encoding", "UTF8"),
            ("client_encoding", "UTF8"),
            ("DateStyle", "ISO"),
            ("TimeZone", "UTC"),
            ("standard_conforming_strings", "on"),
            ("integer_datetimes", "on"),
            ("is_superuser", "on"),
        ];
        for (name, value) in told {
            let (name, value) = (name.as_bytes(), value.as_bytes());
            FromServer::ParameterStatus { name, value }.write(&mut out);
        }
        write_ready(&mut out);
        self.stream.write_all(&out).await?;
        self.stream.flush().await
    }

    async fn send_fatal(&mut self, words: &str) -> std::io::Result<()> {
        let mut out = Vec::new();
        ErrorFields::new("FATAL", "08P01", words).write_error(&mut out);
        self.stream.write_all(&out).await?;
        self.stream.shutdown().await
    }

    async fn run_query(&mut self, text: &str, out: &mut Vec<u8>) -> Result<(), ConsoleError> {
        let asked = parse_command(text)?;
        if self.rights == ConsoleRights::Stats && !matches!(asked, ConsoleCommand::Show(_) | ConsoleCommand::Nothing) {
            return Err(console_error("42501", "a user in proxy.stats_users may only SHOW"));
        }
        let tag = match asked {
            ConsoleCommand::Nothing => {
                FromServer::EmptyQueryResponse.write(out);
                return Ok(());
            }
            ConsoleCommand::Show(what) if what == "help" => {
                ErrorFields::new("NOTICE", "00000", HELP).write_notice(out);
                "SHOW"
            }
            ConsoleCommand::Show(what) => {
                let table = show::build_table(&self.shard, &what).await;
                let table = table.ok_or_else(|| console_error("42601", format!("unknown command: SHOW {what}")))?;
                table.write(out);
                "SHOW"
            }
            ConsoleCommand::Do(tag, command) => {
                self.run_command(&command).await?;
                tag
            }
            ConsoleCommand::Reload => {
                let by = self.user.clone();
                self.shard.sink.send(ProxyEvent::ReloadAsked { by });
                "RELOAD"
            }
            ConsoleCommand::Shutdown => {
                let by = self.user.clone();
                self.shard.sink.send(ProxyEvent::StopAsked { by });
                "SHUTDOWN"
            }
        };
        FromServer::CommandComplete(tag.as_bytes()).write(out);
        Ok(())
    }

    async fn run_command(&mut self, command: &AdminCommand) -> Result<(), ConsoleError> {
        tracing::info!(user = self.user, ?command, "console command");
        let shards = self.shard.shards.clone();
        let answers = shards.collect(shards.build_job(command)).await;
        let outcome = CommandOutcome::sum(answers);
        if let Some((sqlstate, words)) = outcome.wrong {
            return Err(console_error(sqlstate, words));
        }
        if let (AdminCommand::KillClient { id }, 0) = (command, outcome.clients) {
            return Err(console_error("42704", format!("no client has the id {id}")));
        }
        if let AdminCommand::Pause { database } = command {
            self.wait_until_paused(database.as_deref()).await?;
        }
        Ok(())
    }

    /// Waits until the paused pools have no servers, or the operator disconnects.
    async fn wait_until_paused(&mut self, database: Option<&str>) -> Result<(), ConsoleError> {
        let shards = self.shard.shards.clone();
        let ended = async {
            loop {
                let stats = shards.stats().await;
                let of = stats
                    .pools
                    .iter()
                    .filter(|pool| database.is_none_or(|name| name == pool.database));
                if of.map(PoolStats::server_count).sum::<usize>() == 0 {
                    return;
                }
                tokio::time::sleep(LOOK).await;
            }
        };
        let gone = async {
            while self.unread.len() < LONGEST {
                match self.stream.read_buf(&mut self.unread).await {
                    Ok(0) | Err(_) => return,
                    Ok(_) => (),
                }
            }
        };
        tokio::select! {
            () = ended => Ok(()),
            () = gone => Err(console_error("57014", "paused, but some clients are still active")),
        }
    }
}

fn write_ready(out: &mut Vec<u8>) {
    FromServer::ReadyForQuery(TxStatus::Idle).write(out);
}

/// Parses a command. A database name may be quoted as in SQL.
fn parse_command(text: &str) -> Result<ConsoleCommand, ConsoleError> {
    let text = text.trim().trim_end_matches(';').trim_end();
    let (verb, rest) = text
        .split_once(char::is_whitespace)
        .map_or((text, ""), |(verb, rest)| (verb, rest.trim()));
    let of = || (!rest.is_empty()).then(|| unquote(rest));
    Ok(match verb.to_ascii_lowercase().as_str() {
        "" => ConsoleCommand::Nothing,
        "show" => ConsoleCommand::Show(rest.to_ascii_lowercase()),
        "pause" => ConsoleCommand::Do("PAUSE", AdminCommand::Pause { database: of() }),
        "resume" => ConsoleCommand::Do("RESUME", AdminCommand::Resume { database: of() }),
        "reconnect" => ConsoleCommand::Do("RECONNECT", AdminCommand::Reconnect { database: of() }),
        "kill" => ConsoleCommand::Do("KILL", AdminCommand::Kill { database: of() }),
        "drain" => {
            let within_s = match rest {
                "" => DRAIN_WITHIN_S,
                _ => rest
                    .parse()
                    .ok()
                    .filter(|s: &f64| s.is_finite() && *s >= 0.0)
                    .ok_or_else(|| console_error("22023", format!("{rest} is not a number of seconds")))?,
            };
            ConsoleCommand::Do("DRAIN", AdminCommand::Drain { within_s })
        }
        "kill_client" => {
            let id = rest
                .parse()
                .map_err(|_| console_error("22023", format!("{rest} is not an id from SHOW CLIENTS")))?;
            ConsoleCommand::Do("KILL_CLIENT", AdminCommand::KillClient { id })
        }
        "reload" => ConsoleCommand::Reload,
        "shutdown" => ConsoleCommand::Shutdown,
        "set" => {
            let words = "to change a setting, edit flightmode.toml and then run RELOAD";
            return Err(console_error("0A000", words));
        }
        _ => return Err(console_error("42601", format!("the console has no command {verb}"))),
    })
}

fn unquote(name: &str) -> String {
    let inner = name.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    inner.map_or_else(|| name.to_owned(), |inner| inner.replace("\"\"", "\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_read_as_they_are_typed() {
        let database = Some("My \"app".to_owned());
        assert_eq!(
            parse_command(" pause \"My \"\"app\" ; "),
            Ok(ConsoleCommand::Do("PAUSE", AdminCommand::Pause { database }))
        );
        assert_eq!(
            parse_command("Show  Pools;"),
            Ok(ConsoleCommand::Show("pools".to_owned()))
        );
        assert_eq!(parse_command(";"), Ok(ConsoleCommand::Nothing));
        let within_s = 2.5;
        let drain = ConsoleCommand::Do("DRAIN", AdminCommand::Drain { within_s });
        assert_eq!(parse_command("DRAIN 2.5"), Ok(drain));
        let one = ConsoleCommand::Do("KILL_CLIENT", AdminCommand::KillClient { id: 7 });
        assert_eq!(parse_command("KILL_CLIENT 7"), Ok(one));
    }

    #[test]
    fn what_is_not_known_is_an_error_that_says_so() {
        assert_eq!(parse_command("DRAIN soon").unwrap_err().sqlstate, "22023");
        assert_eq!(parse_command("DROP TABLE x").unwrap_err().sqlstate, "42601");
        assert_eq!(parse_command("SET x = 1").unwrap_err().sqlstate, "0A000");
    }

    #[test]
    fn rights_come_from_the_lists_and_from_the_file() {
        let admin = AdminConfig {
            unix: None,
            users: vec!["ops".to_owned()],
            stats_users: vec!["watch".to_owned(), "ops".to_owned()],
            names: Vec::new(),
        };
        let file = SocketKind {
            admin: true,
            ..SocketKind::default()
        };
        let tcp = SocketKind::default();
        assert_eq!(find_rights(&admin, "ops", tcp), Some(ConsoleRights::Admin));
        assert_eq!(find_rights(&admin, "watch", tcp), Some(ConsoleRights::Stats));
        assert_eq!(find_rights(&admin, "app", tcp), None);
        assert_eq!(find_rights(&admin, "app", file), Some(ConsoleRights::Admin));
    }
}
