//! Classifies a failed server login: why it failed, and whether a retry can succeed.

use std::io;

use flightmode_wire::error_fields::ErrorFields;

/// Why a server login failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("the server can't be reached: {0}")]
    Unreachable(#[from] io::Error),
    #[error("the server did not answer in time")]
    Timeout,
    #[error("login refused: {message}")]
    Refused {
        sqlstate: String,
        message: String,
        /// The Postgres function that raised the error. Unlike the message, it is never translated.
        routine: String,
    },
    #[error("protocol error: {0}")]
    Protocol(String),
}

/// Whose connection limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionLimit {
    Node,
    User,
    Database,
}

/// The SQLSTATE classes, and one code, that a login gets until somebody fixes the user, the
/// database, a privilege or a startup setting. All other errors are temporary: the server is
/// starting, stopping, full or failing.
const LASTING: [&str; 7] = ["0A", "22", "28", "3D", "3F", "42", "55000"];

/// How long a refusal by `pg_hba.conf` counts as temporary.
const BARRED_FOR_S: f64 = 10.0;

impl ConnectError {
    /// Converts the server's `ErrorResponse`.
    pub fn from_error_response(report: &ErrorFields) -> Self {
        let text = |kind: u8| {
            let field = report.field(kind).unwrap_or_default();
            String::from_utf8_lossy(field).into_owned()
        };
        Self::Refused {
            sqlstate: report.sqlstate().unwrap_or("XX000").to_owned(),
            message: text(b'M'),
            routine: text(b'R'),
        }
    }

    pub fn from_sqlstate(sqlstate: &str, message: &str) -> Self {
        Self::Refused {
            sqlstate: sqlstate.to_owned(),
            message: message.to_owned(),
            routine: String::new(),
        }
    }

    /// The SQLSTATE and message, if a retry would get the same error.
    pub fn permanent_error(&self) -> Option<(&str, &str)> {
        match self {
            Self::Refused { sqlstate, message, .. } if LASTING.iter().any(|class| sqlstate.starts_with(class)) => {
                Some((sqlstate, message))
            }
            _ => None,
        }
    }

    /// Whether the server has closed the connection without an error.
    pub fn is_hangup(&self) -> bool {
        use io::ErrorKind::{ConnectionReset, UnexpectedEof};
        matches!(self, Self::Unreachable(wrong) if matches!(wrong.kind(), UnexpectedEof | ConnectionReset))
    }

    /// Whether a library is missing, or does not fit the server (`dfmgr.c`).
    pub fn is_load_failure(&self) -> bool {
        const LOADERS: [&str; 5] = [
            "internal_load_library",
            "incompatible_module_error",
            "file_exists",
            "pg_file_exists",
            "_PG_init",
        ];
        matches!(self, Self::Refused { routine, .. } if LOADERS.contains(&routine.as_str()))
    }

    /// Whose connection limit refused the login, if one did (`miscinit.c`, `postinit.c`).
    pub fn exceeded_limit(&self) -> Option<ConnectionLimit> {
        match self {
            Self::Refused { sqlstate, routine, .. } if sqlstate == "53300" => Some(match routine.as_str() {
                "InitializeSessionUserId" => ConnectionLimit::User,
                "CheckMyDatabase" => ConnectionLimit::Database,
                _ => ConnectionLimit::Node,
            }),
            _ => None,
        }
    }

    /// Whether `pg_hba.conf` refused the login (`auth.c`).
    pub fn is_hba_refusal(&self) -> bool {
        matches!(self, Self::Refused { sqlstate, routine, .. }
            if sqlstate == "28000" && routine == "ClientAuthentication")
    }
}

/// Tracks how long `pg_hba.conf` has refused a user.
///
/// A primary that has just started refuses all clients until it may lead (S8). Its error is the
/// same as for a user that the rules exclude for good.
#[derive(Debug, Default)]
pub struct HbaRefusalTimer {
    /// The times of the first and the last refusal.
    span_s: Option<(f64, f64)>,
}

impl HbaRefusalTimer {
    /// Records a failure, and returns whether it is a `pg_hba.conf` refusal that may still be
    /// temporary.
    pub fn may_be_temporary(&mut self, failure: &ConnectError, now_s: f64) -> bool {
        if !failure.is_hba_refusal() {
            self.span_s = None;
            return false;
        }
        let known = self.span_s.filter(|(_, last_s)| now_s - last_s < BARRED_FOR_S);
        let first_s = known.map_or(now_s, |(first_s, _)| first_s);
        self.span_s = Some((first_s, now_s));
        now_s - first_s < BARRED_FOR_S
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(routine: &str) -> ConnectError {
        ConnectError::Refused {
            sqlstate: "28000".to_owned(),
            message: String::new(),
            routine: routine.to_owned(),
        }
    }

    #[test]
    fn a_server_that_lets_nobody_in_yet_is_waited_for_and_not_without_end() {
        let (mut barred, closed) = (HbaRefusalTimer::default(), refused("ClientAuthentication"));
        let told: Vec<bool> = [0.0, 5.0, 9.0, 11.0, 15.0]
            .map(|now_s| barred.may_be_temporary(&closed, now_s))
            .to_vec();
        assert_eq!(told, [true, true, true, false, false]);
        assert!(barred.may_be_temporary(&closed, 100.0), "it was let in meanwhile");
    }

    #[test]
    fn a_role_that_may_not_log_in_is_told_at_once() {
        let mut barred = HbaRefusalTimer::default();
        assert!(!barred.may_be_temporary(&refused("InitializeSessionUserId"), 0.0));
    }
}
