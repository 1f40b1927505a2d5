//! Encodes a table as the protocol messages of a query result.

use flightmode_wire::server::FromServer;
use time::{Duration, OffsetDateTime};

/// One value.
#[derive(Clone, Debug, PartialEq)]
pub enum Cell {
    Text(String),
    Int(i64),
    Float(f64),
    Null,
}

impl From<&str> for Cell {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Cell {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Option<String>> for Cell {
    fn from(text: Option<String>) -> Self {
        text.map_or(Self::Null, Self::Text)
    }
}

impl From<usize> for Cell {
    fn from(number: usize) -> Self {
        Self::Int(number as i64)
    }
}

impl From<u64> for Cell {
    fn from(number: u64) -> Self {
        Self::Int(number as i64)
    }
}

impl From<bool> for Cell {
    fn from(is: bool) -> Self {
        Self::Int(i64::from(is))
    }
}

impl From<f64> for Cell {
    fn from(number: f64) -> Self {
        Self::Float(number)
    }
}

pub type Row = Vec<Cell>;

/// A column's type. The values are Postgres' type OIDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ColumnType {
    Int = 20,
    Text = 25,
    Float = 701,
}

pub type Columns = &'static [(&'static str, ColumnType)];

/// Columns and rows.
pub struct Table {
    pub columns: Columns,
    pub rows: Vec<Row>,
}

impl Table {
    /// Writes `RowDescription` and the rows, without `CommandComplete`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut body = encode_count(self.columns.len());
        for (name, kind) in self.columns {
            body.extend_from_slice(name.as_bytes());
            // The name's terminator, then zero for the table's OID and the column's number.
            body.extend_from_slice(&[0; 7]);
            body.extend_from_slice(&(*kind as u32).to_be_bytes());
            let width: i16 = if *kind == ColumnType::Text { -1 } else { 8 };
            body.extend_from_slice(&width.to_be_bytes());
            body.extend_from_slice(&(-1_i32).to_be_bytes());
            body.extend_from_slice(&[0; 2]);
        }
        FromServer::RowDescription(&body).write(out);
        for row in &self.rows {
            let mut body = encode_count(row.len());
            for cell in row {
                let text = match cell {
                    Cell::Null => {
                        body.extend_from_slice(&(-1_i32).to_be_bytes());
                        continue;
                    }
                    Cell::Text(text) => text.clone(),
                    Cell::Int(number) => number.to_string(),
                    Cell::Float(number) => number.to_string(),
                };
                body.extend_from_slice(&(text.len() as i32).to_be_bytes());
                body.extend_from_slice(text.as_bytes());
            }
            FromServer::DataRow(&body).write(out);
        }
    }
}

/// Formats the time `s` seconds ago, as `2026-01-31 12:00:00 UTC`.
pub fn format_time_ago(s: f64) -> String {
    format_timestamp(OffsetDateTime::now_utc() - Duration::seconds_f64(s))
}

fn format_timestamp(at: OffsetDateTime) -> String {
    let (hour, minute, second) = at.to_hms();
    format!("{} {hour:02}:{minute:02}:{second:02} UTC", at.date())
}

fn encode_count(length: usize) -> Vec<u8> {
    (length as i16).to_be_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_told_as_a_log_tells_it() {
        assert_eq!(format_timestamp(OffsetDateTime::UNIX_EPOCH), "1970-01-01 00:00:00 UTC");
    }

    #[test]
    fn a_row_has_its_length_and_nulls_have_none() {
        let table = Table {
            columns: &[("n", ColumnType::Int), ("t", ColumnType::Text)],
            rows: vec![vec![7_usize.into(), Cell::Null]],
        };
        let mut out = Vec::new();
        table.write(&mut out);
        let row = b"D\0\0\0\x0f\0\x02\0\0\0\x017\xff\xff\xff\xff";
        assert_eq!(&out[out.len() - row.len()..], row);
        assert_eq!(out[..7], *b"T\0\0\0\x2e\0\x02");
    }
}
