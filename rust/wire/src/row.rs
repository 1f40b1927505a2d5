//! Reads the rows of a result, for the few queries that the proxy evaluates.

use crate::cursor::Cursor;

/// The values of a row. `None` is NULL.
pub type RowValues<'a> = Vec<Option<&'a [u8]>>;

/// Splits the body of a `DataRow`. `None` if it is malformed.
pub fn parse_data_row(body: &[u8]) -> Option<RowValues<'_>> {
    let mut at = Cursor::new(body, "DataRow");
    (0..at.read_count().ok()?).map(|_| at.read_value().ok()).collect()
}
