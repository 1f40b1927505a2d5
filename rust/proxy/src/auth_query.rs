//! Secrets of users that the list does not have: asked of the database, by a session of its own.
//!
//! Rules
//! - that session is nobody else's and its `search_path` is `pg_catalog` alone: no client can
//!   put a function of its own in the way (CVE-2025-12819), and so the query has to qualify the
//!   names of its own;
//! - the name goes as a value, never into the text;
//! - an answer is believed for a short time, and for a shorter one after it did not fit; for
//!   longer only while nobody answers, so that a client that comes in an outage is held like
//!   the others, and at once no more when a server refuses what was made of it;
//! - who was known before waits two seconds at most: names that somebody made up must not keep others
//!   out while a server hangs;
//! - who was not is held as long as a login may take, until a server answers.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use flightmode_pooler::topology::NodeId;
use flightmode_wire::client::{Bind, FromClient, Parse};
use flightmode_wire::frame::{Rules, Stage, Talker};
use flightmode_wire::scram::Credential;
use flightmode_wire::server::FromServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;
use zeroize::Zeroizing;

use crate::config::{AuthQuery, Config};
use crate::login_refusal::ConnectError;
use crate::server::{connect, Identity, Server, Target};
use crate::users::{known_of, private, Known};

const BELIEVED_S: f64 = 10.0;
const DOUBTED_S: f64 = 1.0;
/// Nobody has so many users; somebody may guess so many names.
const KEPT: usize = 10_000;
/// A secret has some two hundred bytes.
const LONGEST: usize = 64 << 10;
const WITHIN: Duration = Duration::from_secs(5);
/// So long a user waits whose last answer would do: longer than a server that is merely busy needs,
/// or an old password would be good for as long as it is; but drivers give up after some seconds too.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// A server that failed is left alone for so long.
const AGAIN: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Answer {
    at_s: f64,
    known: Option<Known>,
    doubted: bool,
}

impl Answer {
    fn holds(&self, now_s: f64) -> bool {
        let for_s = if self.doubted || self.known.is_none() {
            DOUBTED_S
        } else {
            BELIEVED_S
        };
        now_s < self.at_s + for_s
    }
}

/// What the database said to one query; other settings do not change it.
struct Answers {
    query: AuthQuery,
    began: Instant,
    by_user: RefCell<HashMap<String, Answer>>,
    /// Whether a secret of SCRAM was among them; `None`: there was no secret yet.
    has_scram: Cell<Option<bool>>,
}

impl Answers {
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

    /// What is believed without asking.
    fn fresh(&self, user: &str) -> Option<Answer> {
        let by_user = self.by_user.borrow();
        let answer = by_user.get(user)?;
        answer.holds(self.now_s()).then(|| answer.clone())
    }

    /// What was last known of a user, however long ago.
    fn last(&self, user: &str) -> Option<Known> {
        let by_user = self.by_user.borrow();
        by_user.get(user).and_then(|answer| answer.known.clone())
    }

    fn keep(&self, user: &str, known: Option<Known>) {
        match &known {
            Some(Known::Scram(_)) => self.has_scram.set(Some(true)),
            Some(_) if self.has_scram.get().is_none() => self.has_scram.set(Some(false)),
            _ => (),
        }
        let mut by_user = self.by_user.borrow_mut();
        if by_user.len() >= KEPT {
            // Names that nobody has go first: those of users are needed in the next outage.
            by_user.retain(|_, answer| answer.known.is_some());
        }
        if by_user.len() >= KEPT {
            by_user.clear();
        }
        let answer = Answer {
            at_s: self.now_s(),
            known,
            doubted: false,
        };
        by_user.insert(user.to_owned(), answer);
    }
}

/// Where the database can be asked.
pub struct Place {
    /// Now, if anywhere.
    pub now: Box<dyn Fn() -> Option<(NodeId, Target)>>,
    /// Changes when that may have changed.
    pub news: watch::Receiver<Option<NodeId>>,
}

/// Why there is no answer.
#[derive(Clone, Debug, thiserror::Error)]
enum Failure {
    /// There may be one soon.
    #[error("{0}")]
    Passing(String),
    /// Somebody has to mend something.
    #[error("{0}")]
    Lasting(String),
    /// The server's own error, and it may be for this name alone.
    #[error("{0}")]
    Answered(String),
}

impl From<ConnectError> for Failure {
    fn from(wrong: ConnectError) -> Self {
        let words = wrong.to_string();
        match wrong.verdict() {
            // A primary that has just started lets nobody in yet.
            Some(_) if !wrong.is_barred() => Self::Lasting(words),
            _ => Self::Passing(words),
        }
    }
}

/// Asked by one at a time.
type Session = tokio::sync::Mutex<Option<(NodeId, Server)>>;

/// See the module.
pub struct Asked {
    answers: Rc<Answers>,
    place: Place,
    mock_key: [u8; 32],
    /// For users who were known before, and for all other names: however many somebody makes up,
    /// the others have their turn.
    for_known: Session,
    for_others: Session,
    /// Which server last had no answer for anybody, and when.
    failed: RefCell<Option<(NodeId, Instant, Failure)>>,
}

impl Asked {
    /// `before`: what was asked until now; its answers go on if the query is the same.
    pub fn new(
        config: &Config,
        mock_key: [u8; 32],
        place: Place,
        before: Option<&Self>,
    ) -> Option<Self> {
        let query = config.auth.query.clone()?;
        let kept = before.filter(|before| before.answers.query == query);
        Some(Self {
            answers: kept.map_or_else(
                || Rc::new(Answers::new(query)),
                |before| Rc::clone(&before.answers),
            ),
            place,
            mock_key,
            for_known: Session::default(),
            for_others: Session::default(),
            failed: RefCell::default(),
        })
    }

    /// A server refused what was made of the answer.
    pub fn forget(&self, user: &str) {
        self.answers.by_user.borrow_mut().remove(user);
    }

    /// What the user said did not fit to the answer.
    pub fn doubt(&self, user: &str) {
        if let Some(answer) = self.answers.by_user.borrow_mut().get_mut(user) {
            answer.doubted = true;
        }
    }

    /// Whether users have secrets of SCRAM, as far as is known.
    pub fn has_scram(&self) -> bool {
        self.answers.has_scram.get().unwrap_or(true)
    }

    /// What is known of a user.  Raises when no server has said it by `until`, or none will.
    pub async fn get(self: &Rc<Self>, user: &str, until: Instant) -> Result<Option<Known>, String> {
        if let Some(answer) = self.answers.fresh(user) {
            return Ok(answer.known);
        }
        if let Some(last) = self.answers.last(user) {
            return Ok(self.renewed(user, last, until).await);
        }
        let asked = tokio::time::timeout_at(until.into(), self.awaited(user)).await;
        let late = || Err(Failure::Passing("no server answered in time".to_owned()));
        asked
            .unwrap_or_else(|_| self.askable().and_then(|_| late()))
            .map_err(|wrong| wrong.to_string())
    }

    /// What is known now of a user; `last`, if that takes too long.
    async fn renewed(self: &Rc<Self>, user: &str, last: Known, until: Instant) -> Option<Known> {
        // The other half is for the proof.
        let half = until.saturating_duration_since(Instant::now()) / 2;
        let (asked, user) = (Rc::clone(self), user.to_owned());
        // It goes on without its client: an answer that comes late is there for the next one.
        let question =
            tokio::task::spawn_local(async move { asked.ask(&asked.for_known, &user).await });
        match tokio::time::timeout(half.min(KNOWN_WITHIN), question).await {
            Ok(Ok(Ok(known))) => known,
            _ => Some(last),
        }
    }

    /// What is known of a user, as soon as a server says it.  Raises what will not pass.
    async fn awaited(&self, user: &str) -> Result<Option<Known>, Failure> {
        let mut news = self.place.news.clone();
        loop {
            news.mark_unchanged();
            match self.ask(&self.for_others, user).await {
                Err(Failure::Passing(_)) => {
                    // Either will do: it is asked again.
                    let _ = tokio::time::timeout(AGAIN, news.changed()).await;
                }
                told => return told,
            }
        }
    }

    /// Who can be asked now.  Raises why nobody can.
    fn askable(&self) -> Result<(NodeId, Target), Failure> {
        let found = (self.place.now)();
        let found = found.ok_or_else(|| Failure::Passing("no server is available".to_owned()))?;
        match &*self.failed.borrow() {
            // Those who waited for their turn do not each wait for a host that is gone.
            Some((node, at, wrong)) if *node == found.0 && at.elapsed() < AGAIN => {
                Err(wrong.clone())
            }
            _ => Ok(found),
        }
    }

    /// Ask once, when it is our turn.
    async fn ask(&self, session: &Session, user: &str) -> Result<Option<Known>, Failure> {
        self.askable()?;
        let mut session = session.lock().await;
        // Somebody may have asked for the same while we waited for our turn.
        if let Some(answer) = self.answers.fresh(user) {
            return Ok(answer.known);
        }
        let (node, target) = self.askable()?;
        let question = self.put(&mut session, node, &target, user);
        let said = tokio::select! {
            said = tokio::time::timeout(WITHIN, question) => said.unwrap_or_else(|_| {
                Err(Failure::Passing("no answer in time".to_owned()))
            }),
            () = self.left(node) => {
                return Err(Failure::Passing("the server to query has changed".to_owned()));
            }
        };
        if let Err(wrong) = &said {
            tracing::warn!(user, "auth_query: {wrong}");
            // What was said of one name alone must not keep others out.
            if !matches!(wrong, Failure::Answered(_)) {
                *self.failed.borrow_mut() = Some((node, Instant::now(), wrong.clone()));
            }
        }
        let known = said?.and_then(|secret| known_of(secret, user.as_bytes(), &self.mock_key));
        self.answers.keep(user, known.clone());
        Ok(known)
    }

    /// Until it is another server that is asked.
    async fn left(&self, node: NodeId) {
        let mut news = self.place.news.clone();
        while (self.place.now)().is_some_and(|(now, _)| now == node) {
            if news.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    async fn put(
        &self,
        session: &mut Option<(NodeId, Server)>,
        node: NodeId,
        target: &Target,
        user: &str,
    ) -> Result<Option<String>, Failure> {
        let sql = &self.answers.query.sql;
        if let Some((of, mut server)) = session.take().filter(|(of, _)| *of == node) {
            // It may have died while it was idle: then another one is asked.
            if let Ok(answer) = run(&mut server, sql, user).await {
                *session = Some((of, server));
                return answer.map_err(Failure::Answered);
            }
        }
        let mut server = self.open(target).await?;
        let answer = run(&mut server, sql, user).await;
        let answer = answer.map_err(Failure::Passing)?;
        *session = Some((node, server));
        answer.map_err(Failure::Answered)
    }

    async fn open(&self, target: &Target) -> Result<Server, Failure> {
        let query = &self.answers.query;
        let secret = private(&query.secret_file);
        let secret = secret.map_err(|wrong| Failure::Lasting(wrong.to_string()))?;
        let word = secret
            .lines()
            .next()
            .unwrap_or_default()
            .as_bytes()
            .to_vec();
        let identity = Identity {
            user: query.user.clone().into_bytes(),
            database: query.database.clone().into_bytes(),
            credential: Some(Credential::Password(Zeroizing::new(word))),
            startup: vec![
                (b"search_path".to_vec(), b"pg_catalog".to_vec()),
                (
                    b"application_name".to_vec(),
                    b"flightmode auth_query".to_vec(),
                ),
            ],
        };
        Ok(connect(target, &identity, WITHIN, 0).await?)
    }
}

/// What the database said: an error of its own leaves the session usable.
type Answered = Result<Option<String>, String>;

/// Ask.  Raises when the session is of no more use.
async fn run(server: &mut Server, sql: &str, user: &str) -> Result<Answered, String> {
    let mut bytes = Vec::new();
    let text = 25_u32.to_be_bytes();
    FromClient::Parse(Parse {
        name: b"",
        sql: sql.as_bytes(),
        types: &text,
    })
    .write(&mut bytes);
    // No formats; one value; no formats of the result.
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
    let mut rules = Rules::new(Talker::Server, Stage::Session);
    rules.longest = LONGEST;
    let mut answer = Ok(None);
    loop {
        let frame = rules
            .peek(&server.unread)
            .map_err(|wrong| wrong.to_string())?;
        let Some(frame) = frame.filter(|frame| server.unread.len() >= frame.len) else {
            if server
                .stream
                .read_buf(&mut server.unread)
                .await
                .map_err(broken)?
                == 0
            {
                return Err("the auth_query connection was closed".to_owned());
            }
            continue;
        };
        let message = server.unread.split_to(frame.len);
        let read = FromServer::read(frame.tag, &message[5..]);
        match read.map_err(|wrong| wrong.to_string())? {
            FromServer::DataRow(body) => answer = Ok(last_of(body)),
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

/// The last value of a row: the query gives the secret alone, or the name before it.
fn last_of(body: &[u8]) -> Option<String> {
    let mut rest = body.get(2..)?;
    let mut last = None;
    while let Some((length, more)) = rest.split_first_chunk::<4>() {
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        let value = length.map_or(Some(&[][..]), |length| more.get(..length))?;
        last = length.map(|_| value);
        rest = &more[value.len()..];
    }
    last.map(|value| String::from_utf8_lossy(value).into_owned())
}

#[cfg(test)]
mod tests {
    use flightmode_wire::scram::Secret;

    use super::*;

    #[test]
    fn the_last_value_of_a_row_is_the_secret() {
        let row = b"\0\x02\0\0\0\x03app\0\0\0\x02pw";
        assert_eq!(last_of(row).as_deref(), Some("pw"));
        assert_eq!(last_of(b"\0\x02\0\0\0\x01a\xff\xff\xff\xff"), None);
        assert_eq!(last_of(b"\0\x01\0\0\0\x09short"), None);
        assert_eq!(last_of(b"\0"), None);
    }

    fn answers() -> Answers {
        Answers::new(AuthQuery {
            user: "asker".to_owned(),
            secret_file: "/nowhere".into(),
            database: "postgres".to_owned(),
            sql: "SELECT 1".to_owned(),
        })
    }

    #[test]
    fn who_guesses_names_makes_no_user_forgotten() {
        let answers = answers();
        answers.keep("ada", known_of("word".to_owned(), b"ada", b"key"));
        for number in 0..2 * KEPT {
            answers.keep(&format!("x{number}"), None);
        }
        assert!(answers.last("ada").is_some());
        assert!(answers.by_user.borrow().len() <= KEPT);
    }

    #[test]
    fn one_secret_of_scram_is_enough_to_ask_strangers_by_it() {
        let answers = answers();
        answers.keep("nobody", None);
        assert_eq!(answers.has_scram.get(), None);
        let (old, new) = (Known::Md5(String::new()), Secret::mock(b"ada", b"key"));
        answers.keep("eve", Some(old.clone()));
        assert_eq!(answers.has_scram.get(), Some(false));
        answers.keep("ada", Some(Known::Scram(new)));
        answers.keep("eve", Some(old));
        assert_eq!(answers.has_scram.get(), Some(true));
    }

    #[test]
    fn an_answer_that_did_not_fit_is_asked_for_again_sooner() {
        let mut answer = Answer {
            at_s: 100.0,
            known: known_of("word".to_owned(), b"app", b"key"),
            doubted: false,
        };
        assert!(answer.holds(109.0));
        assert!(!answer.holds(110.0));
        answer.doubted = true;
        assert!(answer.holds(100.5));
        assert!(!answer.holds(101.0));
    }
}
