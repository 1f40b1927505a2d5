//! Predicts the `ParameterStatus` values for a client's startup settings, before any server has
//! them.
//!
//! Drivers use these values at once, for example to encode the first statement or to parse dates.
//! Postgres normalises each value. If the proxy can't predict that with certainty, the server
//! reports the value with the first statement instead.

use crate::guc::{STARTUP, SettingValues};

/// The server truncates `application_name` to this many bytes.
const LONGEST_NAME: usize = 63;
/// This setting has two parts, the style and the order. A part that is not given keeps its value.
pub const DATE_STYLE: &[u8] = b"datestyle";

/// The `reported` parameters with the client's `own` settings applied. `None` if none changes.
pub fn predict_parameters(reported: &SettingValues, own: &SettingValues) -> Option<SettingValues> {
    let news = reported.iter().filter_map(|(name, said)| {
        let given = own.get(&name.to_ascii_lowercase())?;
        let told = predict_reported_value(name, given, said)?;
        (told != *said).then(|| (name.clone(), told))
    });
    let news: Vec<_> = news.collect();
    if news.is_empty() {
        return None;
    }
    let mut all = reported.clone();
    all.extend(news);
    Some(all)
}

/// A startup setting that would arrive as another text. Postgres reads the values of a login in its own
/// encoding, but those of the proxy's SET in the client's.
pub fn find_garbled_setting<'a>(reported: &SettingValues, own: &'a SettingValues) -> Option<&'a [u8]> {
    let client = reported.get(&b"client_encoding"[..])?;
    let server = reported.get(&b"server_encoding"[..])?;
    let is_recoded = client != server && client != b"UTF8" && client != b"SQL_ASCII" && server != b"SQL_ASCII";
    let matters = |name: &[u8]| name != b"application_name" && name != STARTUP.as_bytes();
    let found = (own.iter()).find(|(name, value)| is_recoded && matters(name) && !value.is_ascii());
    found.map(|(name, _)| &name[..])
}

/// Whether the setting is among the `reported` parameters, and certainly has the value `given`.
pub fn is_reported_as(reported: &SettingValues, name: &[u8], given: &[u8]) -> bool {
    let is_it = |said: &[u8], told: Option<Vec<u8>>| told.is_some_and(|told| told == said);
    reported.iter().any(|(found, said)| {
        found.eq_ignore_ascii_case(name) && is_it(said, predict_reported_value(found, given, said))
    })
}

/// Predicts what the server reports after setting `given`, if it reported `said` before. `None` if
/// that is not certain.
pub fn predict_reported_value(name: &[u8], given: &[u8], said: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(given).ok()?;
    let told = match name.to_ascii_lowercase().as_slice() {
        b"client_encoding" => canonical_encoding(text)?.to_owned(),
        b"application_name" => {
            let is_plain = text.bytes().all(|byte| (b' '..=b'~').contains(&byte));
            (is_plain && text.len() <= LONGEST_NAME).then(|| text.to_owned())?
        }
        DATE_STYLE => apply_date_style(text, std::str::from_utf8(said).ok()?)?,
        b"timezone" => {
            let is_name = text.starts_with(|first: char| first.is_ascii_uppercase());
            is_name.then(|| text.to_owned())?
        }
        b"intervalstyle" => {
            let lower = text.to_ascii_lowercase();
            let known = ["postgres", "postgres_verbose", "sql_standard", "iso_8601"];
            known.contains(&lower.as_str()).then_some(lower)?
        }
        b"standard_conforming_strings" | b"default_transaction_read_only" => match text.to_ascii_lowercase().as_str() {
            "on" | "true" | "yes" | "1" => "on".to_owned(),
            "off" | "false" | "no" | "0" => "off".to_owned(),
            _ => return None,
        },
        _ => return None,
    };
    Some(told.into_bytes())
}

/// The canonical name of an encoding. Postgres ignores case and punctuation (`encnames.c`).
fn canonical_encoding(given: &str) -> Option<&'static str> {
    let plain: String = given
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .map(|letter| letter.to_ascii_lowercase())
        .collect();
    let plain = plain.strip_prefix("windows").map_or_else(
        || plain.clone(),
        // `windows1252` and `win1252` are the same.
        |page| format!("win{page}"),
    );
    let found = ENCODINGS.iter().find(|(_, names)| names.contains(&&*plain));
    found.map(|(encoding, _)| *encoding)
}

const ENCODINGS: [(&str, &[&str]); 42] = [
    ("UTF8", &["utf8", "unicode"]),
    ("SQL_ASCII", &["sqlascii"]),
    ("LATIN1", &["latin1", "iso88591"]),
    ("LATIN2", &["latin2", "iso88592"]),
    ("LATIN3", &["latin3", "iso88593"]),
    ("LATIN4", &["latin4", "iso88594"]),
    ("LATIN5", &["latin5", "iso88599"]),
    ("LATIN6", &["latin6", "iso885910"]),
    ("LATIN7", &["latin7", "iso885913"]),
    ("LATIN8", &["latin8", "iso885914"]),
    ("LATIN9", &["latin9", "iso885915"]),
    ("LATIN10", &["latin10", "iso885916"]),
    ("ISO_8859_5", &["iso88595"]),
    ("ISO_8859_6", &["iso88596"]),
    ("ISO_8859_7", &["iso88597"]),
    ("ISO_8859_8", &["iso88598"]),
    ("WIN866", &["win866", "alt"]),
    ("WIN874", &["win874"]),
    ("WIN1250", &["win1250"]),
    ("WIN1251", &["win1251", "win"]),
    ("WIN1252", &["win1252"]),
    ("WIN1253", &["win1253"]),
    ("WIN1254", &["win1254"]),
    ("WIN1255", &["win1255"]),
    ("WIN1256", &["win1256"]),
    ("WIN1257", &["win1257"]),
    ("WIN1258", &["win1258", "abc", "tcvn", "tcvn5712", "vscii"]),
    ("KOI8R", &["koi8r", "koi8"]),
    ("KOI8U", &["koi8u"]),
    ("EUC_JP", &["eucjp"]),
    ("EUC_CN", &["euccn"]),
    ("EUC_KR", &["euckr"]),
    ("EUC_TW", &["euctw"]),
    ("EUC_JIS_2004", &["eucjis2004"]),
    ("SHIFT_JIS_2004", &["shiftjis2004"]),
    ("SJIS", &["sjis", "shiftjis", "mskanji", "win932"]),
    ("BIG5", &["big5", "win950"]),
    ("GBK", &["gbk", "win936"]),
    ("UHC", &["uhc", "win949"]),
    ("GB18030", &["gb18030"]),
    ("JOHAB", &["johab"]),
    ("MULE_INTERNAL", &["muleinternal"]),
];

/// Applies a style, an order or both to the reported value `said`.
fn apply_date_style(given: &str, said: &str) -> Option<String> {
    let (mut style, mut order) = said.split_once(", ")?;
    for word in given.split([',', ' ']).filter(|word| !word.is_empty()) {
        let is = |known: &&&str| known.eq_ignore_ascii_case(word);
        if let Some(known) = ["ISO", "SQL", "Postgres", "German"].iter().find(is) {
            style = known;
        } else {
            order = ["MDY", "DMY", "YMD"].iter().find(is)?;
        }
    }
    // `German` also sets the order, unless one is given.
    let is_ordered = given.to_ascii_uppercase().contains("MDY") || given.contains([',', ' ']);
    (style != "German" || is_ordered).then(|| format!("{style}, {order}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(pairs: &[(&str, &str)]) -> SettingValues {
        let bytes = |text: &str| text.as_bytes().to_vec();
        pairs.iter().map(|(name, value)| (bytes(name), bytes(value))).collect()
    }

    fn told(own: &[(&str, &str)]) -> Option<SettingValues> {
        let reported = [
            ("DateStyle", "ISO, MDY"),
            ("TimeZone", "UTC"),
            ("application_name", ""),
            ("client_encoding", "UTF8"),
            ("server_version", "15.2"),
        ];
        predict_parameters(&values(&reported), &values(own))
    }

    fn one(name: &str, given: &str) -> String {
        let found = told(&[(&name.to_ascii_lowercase(), given)]);
        let value = found.and_then(|all| all.get(name.as_bytes()).cloned());
        String::from_utf8(value.unwrap_or_default()).unwrap()
    }

    #[test]
    fn settings_of_the_start_up_are_told_in_the_words_of_the_server() {
        assert_eq!(one("client_encoding", "iso-8859-1"), "LATIN1");
        assert_eq!(one("application_name", "invoices"), "invoices");
        assert_eq!(one("TimeZone", "Europe/Berlin"), "Europe/Berlin");
        assert_eq!(one("DateStyle", "german, dmy"), "German, DMY");
        assert_eq!(one("DateStyle", "DMY"), "ISO, DMY");
    }

    #[test]
    fn what_is_the_same_or_not_certain_is_left_to_the_server() {
        assert_eq!(told(&[("client_encoding", "utf-8"), ("datestyle", "iso")]), None);
        for (name, given) in [
            ("client_encoding", "klingon"),
            ("application_name", "caf\u{e9}"),
            ("datestyle", "european"),
            ("datestyle", "German"),
            ("timezone", "+02"),
            ("server_version", "9"),
            ("work_mem", "1MB"),
        ] {
            assert_eq!(told(&[(name, given)]), None, "{name} {given}");
        }
        assert_eq!(told(&[("application_name", &"n".repeat(64))]), None);
    }
}
