//! Looks up the secrets of users that are not in the users file, with a query to the database.
//!
//! Rules
//! - The query has a session of its own, whose `search_path` is only `pg_catalog`. So no client can
//!   substitute a function (CVE-2025-12819). The query must schema-qualify its other names.
//! - The user name is a bound parameter, never part of the SQL.
//! - An answer is cached briefly, and even more briefly after a failed login. It is dropped at once
//!   when a server refuses the credentials made from it.
//! - An expired answer is used while no server answers. So a client that connects during an outage
//!   is held like the others.
//! - A known user waits at most two seconds for the query. Invented names must not lock real users
//!   out while a server hangs.
//! - An unknown user waits for a server's answer until the login times out.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use flightmode_pooler::topology::NodeId;
use flightmode_wire::client::{Bind, FromClient, Parse};
use flightmode_wire::frame::{ConnectionStage, FrameRules, Peer};
use flightmode_wire::row::parse_data_row;
use flightmode_wire::scram::Credential;
use flightmode_wire::server::FromServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::config::{AuthQuery, Config};
use crate::login_refusal::ConnectError;
use crate::server::{Endpoint, LoginIdentity, ServerConn, connect};
use crate::users::{UserSecret, parse_secret, read_private_file};

const BELIEVED_S: f64 = 10.0;
const DOUBTED_S: f64 = 1.0;
/// The size of the cache. No cluster has this many users, but an attacker may try more names.
const KEPT: usize = 10_000;
/// The longest message of an answer. A secret has about 200 bytes.
const LONGEST: usize = 64 << 10;
const WITHIN: Duration = Duration::from_secs(5);
/// How long a known user waits before the cached answer is used. A busy server must be able to
/// answer in this time, or an old password would work while it is busy. But drivers give up after a
/// few seconds.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// The pause before a server that has failed is asked again.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct CachedSecret {
    at_s: f64,
    known: Option<UserSecret>,
    doubted: bool,
}

impl CachedSecret {
    fn is_fresh(&self, now_s: f64) -> bool {
        let for_s = if self.doubted || self.known.is_none() {
            DOUBTED_S
        } else {
            BELIEVED_S
        };
        now_s < self.at_s + for_s
    }
}

/// The cached answers of one query. They survive a reload that keeps the query.
struct SecretCache {
    query: AuthQuery,
    began: Instant,
    by_user: RefCell<HashMap<String, CachedSecret>>,
    /// Whether any answer was a SCRAM secret. `None` before the first secret.
    has_scram: Cell<Option<bool>>,
}

impl SecretCache {
    fn new(query: AuthQuery) -> Self {
        Self {
            query,
            began: Instant::now(),
            by_user: RefCell::default(),
            has_scram: Cell::default(),
        }
    }

    fn now_s(&self) -> f64 {
        self.began.elapsed().as_secs_f64()
    }

    /// The cached answer, if it has not expired.
    fn get_fresh(&self, user: &str) -> Option<CachedSecret> {
        let by_user = self.by_user.borrow();
        let answer = by_user.get(user)?;
        answer.is_fresh(self.now_s()).then(|| answer.clone())
    }

    /// The user's last known secret, however old.
    fn get_last_known(&self, user: &str) -> Option<UserSecret> {
        let by_user = self.by_user.borrow();
        by_user.get(user).and_then(|answer| answer.known.clone())
    }

    fn insert(&self, user: &str, known: Option<UserSecret>) {
        match &known {
            Some(UserSecret::Scram(_)) => self.has_scram.set(Some(true)),
            Some(_) if self.has_scram.get().is_none() => self.has_scram.set(Some(false)),
            _ => (),
        }
        let mut by_user = self.by_user.borrow_mut();
        if by_user.len() >= KEPT {
            // Evict unknown names first. Real users' secrets are needed in the next outage.
            by_user.retain(|_, answer| answer.known.is_some());
        }
        if by_user.len() >= KEPT {
            by_user.clear();
        }
        let answer = CachedSecret {
            at_s: self.now_s(),
            known,
            doubted: false,
        };
        by_user.insert(user.to_owned(), answer);
    }
}

/// Which server to ask.
pub struct AuthServer {
    /// Returns the server to ask now, if there is one.
    pub now: Box<dyn Fn() -> Option<(NodeId, Endpoint)>>,
    /// Signals that `now` may return another server.
    pub news: watch::Receiver<Option<NodeId>>,
}

/// Why a query has no answer.
#[derive(Clone, Debug, thiserror::Error)]
enum AuthQueryError {
    /// A temporary failure. A retry may succeed soon.
    #[error("{0}")]
    Passing(String),
    /// A failure that an operator must fix.
    #[error("{0}")]
    Lasting(String),
    /// An error from the server, which may concern only this user name.
    #[error("{0}")]
    Answered(String),
}

impl From<ConnectError> for AuthQueryError {
    fn from(wrong: ConnectError) -> Self {
        let words = wrong.to_string();
        match wrong.permanent_error() {
            // A primary that has just started refuses logins for a moment.
            Some(_) if !wrong.is_hba_refusal() => Self::Lasting(words),
            _ => Self::Passing(words),
        }
    }
}

/// A connection that runs one query at a time.
type AuthConnection = tokio::sync::Mutex<Option<(NodeId, ServerConn)>>;

/// Runs the query, and caches its answers.
pub struct AuthQueryRunner {
    answers: Rc<SecretCache>,
    place: AuthServer,
    mock_key: [u8; 32],
    /// One connection for known users and one for other names, so that invented names can't delay
    /// real users.
    for_known: AuthConnection,
    for_others: AuthConnection,
    /// The last failure that concerned all users: its node, time and cause.
    failed: RefCell<Option<(NodeId, Instant, AuthQueryError)>>,
}

impl AuthQueryRunner {
    /// Returns `None` if no query is configured. Keeps the cache of `before` if the query is the
    /// same.
    pub fn new(config: &Config, mock_key: [u8; 32], place: AuthServer, before: Option<&Self>) -> Option<Self> {
        let query = config.auth.query.clone()?;
        let kept = before.filter(|before| before.answers.query == query);
        Some(Self {
            answers: kept.map_or_else(|| Rc::new(SecretCache::new(query)), |before| Rc::clone(&before.answers)),
            place,
            mock_key,
            for_known: AuthConnection::default(),
            for_others: AuthConnection::default(),
            failed: RefCell::default(),
        })
    }

    /// Drops a user's answer, because a server has refused the credentials made from it.
    pub fn forget_secret(&self, user: &str) {
        self.answers.by_user.borrow_mut().remove(user);
    }

    /// Shortens the life of a user's answer, because the client's proof did not match it.
    pub fn expire_secret_soon(&self, user: &str) {
        if let Some(answer) = self.answers.by_user.borrow_mut().get_mut(user) {
            answer.doubted = true;
        }
    }

    /// Whether any user has a SCRAM secret. True until a secret has been seen.
    pub fn has_scram(&self) -> bool {
        self.answers.has_scram.get().unwrap_or(true)
    }

    /// Looks up a user's secret. Fails if no server answers by `until`, or after a permanent error.
    pub async fn look_up_secret(self: &Rc<Self>, user: &str, until: Instant) -> Result<Option<UserSecret>, String> {
        if let Some(answer) = self.answers.get_fresh(user) {
            return Ok(answer.known);
        }
        if let Some(last) = self.answers.get_last_known(user) {
            return Ok(self.refresh_secret(user, last, until).await);
        }
        let asked = tokio::time::timeout_at(until.into(), self.query_with_retries(user)).await;
        let late = || Err(AuthQueryError::Passing("no server answered in time".to_owned()));
        asked
            .unwrap_or_else(|_| self.choose_server().and_then(|_| late()))
            .map_err(|wrong| wrong.to_string())
    }

    /// Asks for a known user's secret again. Returns `last` if that fails or takes too long.
    async fn refresh_secret(self: &Rc<Self>, user: &str, last: UserSecret, until: Instant) -> Option<UserSecret> {
        // Leave half of the time for the client's proof.
        let half = until.saturating_duration_since(Instant::now()) / 2;
        let (asked, user) = (Rc::clone(self), user.to_owned());
        // The query outlives this client, so that a late answer is cached for the next one.
        let question = crate::task::spawn_local(async move { asked.query_once(&asked.for_known, &user).await });
        match tokio::time::timeout(half.min(KNOWN_WITHIN), question).await {
            Ok(Ok(Ok(known))) => known,
            _ => Some(last),
        }
    }

    /// Retries until a server answers. Fails only on an error that a retry can't fix.
    async fn query_with_retries(&self, user: &str) -> Result<Option<UserSecret>, AuthQueryError> {
        let mut news = self.place.news.clone();
        loop {
            news.mark_unchanged();
            match self.query_once(&self.for_others, user).await {
                Err(AuthQueryError::Passing(_)) => {
                    // Ask again after a pause or a topology update, whichever comes first.
                    let _ = tokio::time::timeout(AGAIN, news.changed()).await;
                }
                told => return told,
            }
        }
    }

    /// The server to ask now, or the reason why there is none.
    fn choose_server(&self) -> Result<(NodeId, Endpoint), AuthQueryError> {
        let found = (self.place.now)();
        let found = found.ok_or_else(|| AuthQueryError::Passing("no server is available".to_owned()))?;
        match &*self.failed.borrow() {
            // Queued logins must not each wait for a dead host's timeout.
            Some((node, at, wrong)) if *node == found.0 && at.elapsed() < AGAIN => Err(wrong.clone()),
            _ => Ok(found),
        }
    }

    /// Waits for the connection, and runs the query once.
    async fn query_once(&self, session: &AuthConnection, user: &str) -> Result<Option<UserSecret>, AuthQueryError> {
        self.choose_server()?;
        let mut session = session.lock().await;
        // Another login may have asked for the same user meanwhile.
        if let Some(answer) = self.answers.get_fresh(user) {
            return Ok(answer.known);
        }
        let (node, target) = self.choose_server()?;
        let question = self.query_on_connection(&mut session, node, &target, user);
        let said = tokio::select! {
            said = tokio::time::timeout(WITHIN, question) => said.unwrap_or_else(|_| {
                Err(AuthQueryError::Passing("no answer in time".to_owned()))
            }),
            () = self.wait_for_server_change(node) => {
                return Err(AuthQueryError::Passing("the server to query has changed".to_owned()));
            }
        };
        if let Err(wrong) = &said {
            tracing::warn!(user, "auth_query: {wrong}");
            // An error about one name must not lock other users out.
            if !matches!(wrong, AuthQueryError::Answered(_)) {
                *self.failed.borrow_mut() = Some((node, Instant::now(), wrong.clone()));
            }
        }
        let known = said?.and_then(|secret| parse_secret(secret, user.as_bytes(), &self.mock_key));
        self.answers.insert(user, known.clone());
        Ok(known)
    }

    /// Waits until `node` is no longer the server to ask.
    async fn wait_for_server_change(&self, node: NodeId) {
        let mut news = self.place.news.clone();
        while (self.place.now)().is_some_and(|(now, _)| now == node) {
            if news.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn query_on_connection(
        &self,
        session: &mut Option<(NodeId, ServerConn)>,
        node: NodeId,
        target: &Endpoint,
        user: &str,
    ) -> Result<Option<String>, AuthQueryError> {
        let sql = &self.answers.query.sql;
        if let Some((of, mut server)) = session.take().filter(|(of, _)| *of == node) {
            // The connection may have died while idle. Then a new one is opened.
            if let Ok(answer) = run_query(&mut server, sql, user).await {
                *session = Some((of, server));
                return answer.map_err(AuthQueryError::Answered);
            }
        }
        let mut server = self.connect(target).await?;
        let answer = run_query(&mut server, sql, user).await;
        let answer = answer.map_err(AuthQueryError::Passing)?;
        *session = Some((node, server));
        answer.map_err(AuthQueryError::Answered)
    }

    async fn connect(&self, target: &Endpoint) -> Result<ServerConn, AuthQueryError> {
        let query = &self.answers.query;
        let secret = read_private_file(&query.secret_file);
        let secret = secret.map_err(|wrong| AuthQueryError::Lasting(wrong.to_string()))?;
        let word = secret.lines().next().unwrap_or_default().as_bytes().to_vec();
        let identity = LoginIdentity {
            user: query.user.clone().into_bytes(),
            database: query.database.clone().into_bytes(),
            credential: Some(Credential::Password(Zeroizing::new(word))),
            startup: vec![
                (b"search_path".to_vec(), b"pg_catalog".to_vec()),
                (b"application_name".to_vec(), b"flightmode auth_query".to_vec()),
            ],
        };
        Ok(connect(target, &identity, WITHIN, 0).await?)
    }
}

/// The query's result. An SQL error leaves the connection usable.
type AuthQueryResult = Result<Option<String>, String>;

/// Runs the query. The outer error means that the connection is broken.
async fn run_query(server: &mut ServerConn, sql: &str, user: &str) -> Result<AuthQueryResult, String> {
    let mut bytes = Vec::new();
    let text = 25_u32.to_be_bytes();
    FromClient::Parse(Parse {
        name: b"",
        sql: sql.as_bytes(),
        types: &text,
    })
    .write(&mut bytes);
    // No parameter formats, one value, and no result formats.
    let mut values = vec![0, 0, 0, 1];
    values.extend_from_slice(&(user.len() as i32).to_be_bytes());
    values.extend_from_slice(user.as_bytes());
    values.extend_from_slice(&[0, 0]);
    FromClient::Bind(Bind {
        portal: b"",
        statement: b"",
        values: &values,
    })
    .write(&mut bytes);
    FromClient::Execute {
        portal: b"",
        max_rows: 0,
    }
    .write(&mut bytes);
    FromClient::Sync.write(&mut bytes);
    let broken = |wrong: std::io::Error| wrong.to_string();
    server.stream.write_all(&bytes).await.map_err(broken)?;
    server.stream.flush().await.map_err(broken)?;
    let mut rules = FrameRules::new(Peer::Server, ConnectionStage::Session);
    rules.longest = LONGEST;
    let mut answer = Ok(None);
    loop {
        let frame = rules.peek_header(&server.unread).map_err(|wrong| wrong.to_string())?;
        let Some(frame) = frame.filter(|frame| server.unread.len() >= frame.len) else {
            if server.stream.read_buf(&mut server.unread).await.map_err(broken)? == 0 {
                return Err("the auth_query connection was closed".to_owned());
            }
            continue;
        };
        let message = server.unread.split_to(frame.len);
        let read = FromServer::read(frame.tag, &message[5..]);
        match read.map_err(|wrong| wrong.to_string())? {
            FromServer::DataRow(body) => answer = Ok(last_column(body)),
            FromServer::Error(report) if report.is_fatal() => {
                return Err("the server ended the auth_query session".to_owned());
            }
            FromServer::Error(report) => {
                let words = report.field(b'M').unwrap_or_default();
                answer = Err(String::from_utf8_lossy(words).into_owned());
            }
            FromServer::ReadyForQuery(_) => return Ok(answer),
            _ => (),
        }
    }
}

/// The last column of a row. The query returns either the secret, or the name and the secret.
fn last_column(body: &[u8]) -> Option<String> {
    let last = parse_data_row(body)?.pop()?;
    last.map(|value| String::from_utf8_lossy(value).into_owned())
}

#[cfg(test)]
mod tests {
    use flightmode_wire::scram::ScramVerifier;

    use super::*;

    #[test]
    fn the_last_value_of_a_row_is_the_secret() {
        let row = b"\0\x02\0\0\0\x03app\0\0\0\x02pw";
        assert_eq!(last_column(row).as_deref(), Some("pw"));
        assert_eq!(last_column(b"\0\x02\0\0\0\x01a\xff\xff\xff\xff"), None);
        assert_eq!(last_column(b"\0\x01\0\0\0\x09short"), None);
        assert_eq!(last_column(b"\0"), None);
    }

    fn answers() -> SecretCache {
        SecretCache::new(AuthQuery {
            user: "asker".to_owned(),
            secret_file: "/nowhere".into(),
            database: "postgres".to_owned(),
            sql: "SELECT 1".to_owned(),
        })
    }

    #[test]
    fn who_guesses_names_makes_no_user_forgotten() {
        let answers = answers();
        answers.insert("ada", parse_secret("word".to_owned(), b"ada", b"key"));
        for number in 0..2 * KEPT {
            answers.insert(&format!("x{number}"), None);
        }
        assert!(answers.get_last_known("ada").is_some());
        assert!(answers.by_user.borrow().len() <= KEPT);
    }

    #[test]
    fn one_secret_of_scram_is_enough_to_ask_strangers_by_it() {
        let answers = answers();
        answers.insert("nobody", None);
        assert_eq!(answers.has_scram.get(), None);
        let (old, new) = (UserSecret::Md5(String::new()), ScramVerifier::mock(b"ada", b"key"));
        answers.insert("eve", Some(old.clone()));
        assert_eq!(answers.has_scram.get(), Some(false));
        answers.insert("ada", Some(UserSecret::Scram(new)));
        answers.insert("eve", Some(old));
        assert_eq!(answers.has_scram.get(), Some(true));
    }

    #[test]
    fn an_answer_that_did_not_fit_is_asked_for_again_sooner() {
        let mut answer = CachedSecret {
            at_s: 100.0,
            known: parse_secret("word".to_owned(), b"app", b"key"),
            doubted: false,
        };
        assert!(answer.is_fresh(109.0));
        assert!(!answer.is_fresh(110.0));
        answer.doubted = true;
        assert!(answer.is_fresh(100.5));
        assert!(!answer.is_fresh(101.0));
    }
}
