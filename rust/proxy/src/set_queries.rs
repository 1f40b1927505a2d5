//! Builds the SQL that gives a server the settings of its client.

use flightmode_pooler::guc::SettingChange;
use flightmode_pooler::keep_warnings::value_for_server;
use flightmode_pooler::startup_parameters::DATE_STYLE;

/// Builds the queries that apply a client's settings. A change of `client_encoding` ends its query,
/// because the server decodes a whole query when it arrives.
pub fn build_set_queries(changes: &[SettingChange], has_library: bool) -> Vec<Vec<u8>> {
    let parts = changes.split_inclusive(|(name, _)| name == b"client_encoding");
    parts.map(|changes| build_set_query(changes, has_library)).collect()
}

pub fn build_set_query(changes: &[SettingChange], has_library: bool) -> Vec<u8> {
    let write = if has_library {
        write_library_set
    } else {
        write_plain_set
    };
    let mut sql = Vec::new();
    for (name, value) in changes {
        if name == DATE_STYLE && value.is_some() {
            // A part that the value omits must come from the server's default, not from the
            // previous client.
            write(name, None, &mut sql);
        }
        write(name, value.as_deref(), &mut sql);
    }
    sql
}

/// The library runs this without a plan, and `pg_stat_statements` does not count it.
/// The name has no dot, so a server that does not know it fails.
fn write_library_set(name: &[u8], value: Option<&[u8]>, sql: &mut Vec<u8>) {
    sql.extend_from_slice(b"SET flightmode_set=");
    write_literal(&value.map_or(name.to_vec(), |value| [name, value].join(&b'=')), sql);
    sql.push(b';');
}

fn write_plain_set(name: &[u8], value: Option<&[u8]>, sql: &mut Vec<u8>) {
    if let Some(value) = value {
        sql.extend_from_slice(b"SELECT pg_catalog.set_config(");
        write_literal(name, sql);
        sql.push(b',');
        write_literal(value_for_server(name, value), sql);
        return sql.extend_from_slice(b",false);");
    }
    sql.extend_from_slice(b"RESET ");
    for part in name.split(|byte| *byte == b'.') {
        if sql.last() == Some(&b'"') {
            sql.push(b'.');
        }
        write_identifier(part, sql);
    }
    sql.push(b';');
}

/// Writes a string literal that is valid for either value of `standard_conforming_strings`.
fn write_literal(text: &[u8], sql: &mut Vec<u8>) {
    if text.contains(&b'\\') {
        sql.push(b'E');
    }
    sql.push(b'\'');
    for byte in text {
        if matches!(byte, b'\'' | b'\\') {
            sql.push(*byte);
        }
        sql.push(*byte);
    }
    sql.push(b'\'');
}

/// Writes a quoted identifier.
pub fn write_identifier(name: &[u8], sql: &mut Vec<u8>) {
    sql.push(b'"');
    for byte in name {
        if *byte == b'"' {
            sql.push(b'"');
        }
        sql.push(*byte);
    }
    sql.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_quoted_so_that_they_mean_themselves() {
        let changes = [
            (b"app.x".to_vec(), None),
            (b"search_path".to_vec(), Some(b"\"a'b\", c\\d".to_vec())),
        ];
        let expected = r#"RESET "app"."x";SELECT pg_catalog.set_config('search_path',E'"a''b", c\\d',false);"#;
        assert_eq!(build_set_queries(&changes, false), [expected.as_bytes()]);
    }

    #[test]
    fn a_date_style_takes_nothing_over_from_the_last_client() {
        let changes = [(b"datestyle".to_vec(), Some(b"SQL".to_vec()))];
        let expected = br#"RESET "datestyle";SELECT pg_catalog.set_config('datestyle','SQL',false);"#;
        assert_eq!(build_set_queries(&changes, false), [expected]);
    }

    #[test]
    fn a_server_is_never_told_to_keep_its_warnings() {
        let changes = [(b"client_min_messages".to_vec(), Some(b"error".to_vec()))];
        let expected = b"SELECT pg_catalog.set_config('client_min_messages','warning',false);";
        assert_eq!(build_set_queries(&changes, false), [expected]);
    }

    #[test]
    fn an_encoding_holds_before_any_text_in_it_comes() {
        let changes = [
            (b"client_encoding".to_vec(), None),
            (b"app.x".to_vec(), Some("José".as_bytes().to_vec())),
        ];
        let texts = build_set_queries(&changes, false);
        assert_eq!(texts[0], br#"RESET "client_encoding";"#);
        assert_eq!(texts.len(), 2);
        assert!(!build_set_queries(&changes[1..], false)[0].starts_with(b"RESET"));
    }
}
