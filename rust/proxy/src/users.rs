//! Reads the users file, and matches logins against rules in the style of `pg_hba.conf`.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;
use std::str::FromStr;

use flightmode_wire::scram::{Credential, ScramVerifier};
use zeroize::Zeroizing;

use crate::config::{AuthMethod, HbaRule, RuleType};
use crate::text_file::decode;

/// A user's secret.
#[derive(Clone)]
pub enum UserSecret {
    /// A plain password, and its SCRAM secret. That is derived once, because anybody can start a
    /// login as this user.
    Password {
        word: Zeroizing<Vec<u8>>,
        /// A second password that is valid too, while the password is being changed.
        also: Option<Zeroizing<Vec<u8>>>,
        scram: ScramVerifier,
    },
    Scram(ScramVerifier),
    /// An old-style secret: `md5` and the digest of the password and the name.
    Md5(String),
}

impl UserSecret {
    /// The passwords for a server login. A verifier can check a password, but can't log in.
    pub fn credential(&self) -> Option<Credential> {
        let Self::Password { word, also, .. } = self else {
            return None;
        };
        Some(match also {
            Some(also) => Credential::Either(word.clone(), also.clone()),
            None => Credential::Password(word.clone()),
        })
    }

    /// Adds the second password, if the rest of a line names one. Other poolers ignore that rest.
    fn with_second_password(self, rest: &str) -> Self {
        let named = rest.trim_start().strip_prefix("also ").and_then(parse_quoted);
        match (self, named) {
            (Self::Password { word, scram, .. }, Some((also, _))) if !also.is_empty() => Self::Password {
                word,
                scram: scram.with_second_password(also.as_bytes()),
                also: Some(Zeroizing::new(also.into_bytes())),
            },
            (known, _) => known,
        }
    }
}

/// The users file. As in other poolers, each line is `"name" "secret"`. After a plain password,
/// `also "password"` may follow.
#[derive(Clone, Default)]
pub struct UsersFile {
    by_name: HashMap<Vec<u8>, UserSecret>,
}

#[derive(Debug, thiserror::Error)]
pub enum UsersError {
    #[error("{path}: {wrong}")]
    Unreadable { path: String, wrong: std::io::Error },
    #[error("{path}, line {line}: expected `\"name\" \"secret\"`")]
    Line { path: String, line: usize },
    #[error("{path} can be read by others: chmod 600 {path}")]
    Modes { path: String },
}

impl UsersFile {
    /// Reads the file. Fails if it is missing, readable by others, or has an invalid line. A user
    /// with an empty or invalid secret counts as not listed, so no password matches.
    pub fn load(path: &Path, process_key: &[u8]) -> Result<Self, UsersError> {
        let shown = path.display().to_string();
        let text = read_private_file(path)?;
        let mut by_name = HashMap::new();
        for (number, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with(';') || line.starts_with('#') {
                continue;
            }
            let wrong = || UsersError::Line {
                path: shown.clone(),
                line: number + 1,
            };
            let (name, rest) = parse_quoted(line).ok_or_else(wrong)?;
            let (secret, rest) = parse_quoted(rest.trim_start()).ok_or_else(wrong)?;
            let Some(known) = parse_secret(secret, name.as_bytes(), process_key) else {
                let line = number + 1;
                tracing::warn!(user = name, "{shown}, line {line}: no usable secret");
                continue;
            };
            by_name.insert(name.into_bytes(), known.with_second_password(rest));
        }
        Ok(Self { by_name })
    }

    pub fn names(&self) -> Vec<String> {
        let names = self.by_name.keys();
        names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
    }

    pub fn get(&self, user: &[u8]) -> Option<&UserSecret> {
        self.by_name.get(user)
    }

    /// Whether any user has a SCRAM secret.
    pub fn has_scram(&self) -> bool {
        let mut all = self.by_name.values();
        all.any(|known| matches!(known, UserSecret::Scram(_)))
    }
}

/// Parses a secret. `None` if it is empty or invalid.
pub fn parse_secret(secret: String, user: &[u8], process_key: &[u8]) -> Option<UserSecret> {
    let secret = Zeroizing::new(secret);
    if secret.is_empty() {
        return None;
    }
    // A broken SCRAM secret must not be taken for a plain password.
    if secret.starts_with("SCRAM-SHA-256$") {
        return ScramVerifier::from_str(&secret).ok().map(UserSecret::Scram);
    }
    let is_md5 = secret.len() == 35 && secret.starts_with("md5");
    if is_md5 && secret[3..].bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Some(UserSecret::Md5(secret.to_string()));
    }
    let scram = ScramVerifier::for_plain_password(user, secret.as_bytes(), process_key);
    let word = Zeroizing::new(secret.as_bytes().to_vec());
    let also = None;
    Some(UserSecret::Password { word, also, scram })
}

/// Reads a quoted string, in which `""` is one quote. Returns it and the rest of the line.
fn parse_quoted(line: &str) -> Option<(String, &str)> {
    let mut rest = line.strip_prefix('"')?;
    let mut text = String::new();
    loop {
        let end = rest.find('"')?;
        text.push_str(&rest[..end]);
        rest = &rest[end + 1..];
        match rest.strip_prefix('"') {
            Some(more) => {
                text.push('"');
                rest = more;
            }
            None => return Some((text, rest)),
        }
    }
}

/// Reads a file, and fails if its group or others have any access to it.
pub fn read_private_file(path: &Path) -> Result<Zeroizing<String>, UsersError> {
    use std::os::unix::fs::PermissionsExt;
    let shown = path.display().to_string();
    let unreadable = |wrong| UsersError::Unreadable {
        path: shown.clone(),
        wrong,
    };
    let mode = std::fs::metadata(path).map_err(unreadable)?.permissions().mode();
    if mode & 0o077 != 0 {
        return Err(UsersError::Modes { path: shown });
    }
    let data = Zeroizing::new(std::fs::read(path).map_err(unreadable)?);
    decode(&data).map(Zeroizing::new).map_err(unreadable)
}

/// The method of the first matching rule, or `Reject`. Without any rules, every client uses SCRAM.
pub fn find_auth_method(
    rules: &[HbaRule],
    address: Option<IpAddr>,
    in_tls: bool,
    database: &str,
    user: &str,
) -> AuthMethod {
    if rules.is_empty() {
        return AuthMethod::Scram;
    }
    let fits = |rule: &&HbaRule| {
        let of_kind = match (rule.kind, address) {
            (RuleType::Local, address) => address.is_none(),
            (_, None) => false,
            (RuleType::Host, _) => true,
            (RuleType::HostSsl, _) => in_tls,
            (RuleType::HostNoSsl, _) => !in_tls,
        };
        let named = |list: &str, name: &str| list.split(',').map(str::trim).any(|word| word == "all" || word == name);
        let within = match (address, &rule.address) {
            (Some(address), Some(network)) => is_in_network(address, network),
            _ => true,
        };
        of_kind && within && named(&rule.database, database) && named(&rule.user, user)
    };
    rules.iter().find(fits).map_or(AuthMethod::Reject, |rule| rule.method)
}

/// Whether an address is in a network such as `10.0.0.0/8`, `::1` or `all`.
fn is_in_network(address: IpAddr, network: &str) -> bool {
    if network == "all" {
        return true;
    }
    let (base, bits) = network.split_once('/').unwrap_or((network, "128"));
    let (Ok(base), Ok(bits)) = (base.parse::<IpAddr>(), bits.parse::<u32>()) else {
        return false;
    };
    let address = address.to_canonical();
    match (address, base) {
        (IpAddr::V4(address), IpAddr::V4(base)) => {
            has_same_prefix(u32::from(address).into(), u32::from(base).into(), 32, bits)
        }
        (IpAddr::V6(address), IpAddr::V6(base)) => has_same_prefix(u128::from(address), u128::from(base), 128, bits),
        _ => false,
    }
}

fn has_same_prefix(left: u128, right: u128, width: u32, bits: u32) -> bool {
    let ignored = width - bits.min(width);
    ignored >= 128 || (left ^ right) >> ignored == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(kind: RuleType, address: Option<&str>, method: AuthMethod) -> HbaRule {
        HbaRule {
            kind,
            database: "all".to_owned(),
            user: "all".to_owned(),
            address: address.map(str::to_owned),
            method,
        }
    }

    #[test]
    fn the_first_rule_that_fits_decides_and_none_is_a_refusal() {
        let rules = [
            rule(RuleType::HostSsl, Some("10.0.0.0/8"), AuthMethod::Scram),
            rule(RuleType::Host, Some("127.0.0.1/32"), AuthMethod::Trust),
        ];
        let from = |text: &str, tls| find_auth_method(&rules, text.parse().ok(), tls, "app", "app");
        assert_eq!(from("10.9.9.9", true), AuthMethod::Scram);
        assert_eq!(from("10.9.9.9", false), AuthMethod::Reject);
        assert_eq!(from("127.0.0.1", false), AuthMethod::Trust);
        assert_eq!(from("::ffff:127.0.0.1", false), AuthMethod::Trust);
        assert_eq!(find_auth_method(&rules, None, false, "app", "app"), AuthMethod::Reject);
    }

    #[test]
    fn a_secret_that_is_empty_or_broken_lets_nobody_in() {
        let known = |secret: &str| parse_secret(secret.to_owned(), b"bob", b"key");
        assert!(known("").is_none());
        assert!(known("SCRAM-SHA-256$4096:x$y:z").is_none());
        assert!(matches!(known("word"), Some(UserSecret::Password { .. })));
    }

    #[test]
    fn who_is_listed_is_asked_with_the_same_salt_each_time_as_who_is_not() {
        let salt = |line: String| line.split(['$', ':']).nth(2).map(str::to_owned);
        let asked = || match parse_secret("word".to_owned(), b"bob", b"key") {
            Some(UserSecret::Password { scram, .. }) => salt(scram.to_rolpassword()),
            _ => None,
        };
        assert!(asked().is_some());
        assert_eq!(asked(), asked());
        assert_eq!(asked(), salt(ScramVerifier::mock(b"bob", b"key").to_rolpassword()));
    }

    #[test]
    fn only_the_word_also_names_a_second_password() {
        let has_two = |rest: &str| {
            let known = parse_secret("word".to_owned(), b"bob", b"key").expect("a password");
            matches!(
                known.with_second_password(rest).credential(),
                Some(Credential::Either(..))
            )
        };
        assert!(has_two(r#" also "next""#));
        assert!(!has_two(r#" "a remark""#));
        assert!(!has_two(r#" also """#));
    }

    #[test]
    fn quotes_in_a_list_of_users_are_doubled() {
        assert_eq!(parse_quoted(r#""a""b" "x""#), Some((r#"a"b"#.to_owned(), r#" "x""#)));
        assert_eq!(parse_quoted("a"), None);
    }
}
