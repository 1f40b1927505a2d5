//! Reads the rows and descriptions of a result, for the few queries that the proxy evaluates.

use crate::cursor::Cursor;

/// The values of a row. `None` is NULL.
pub type RowValues<'a> = Vec<Option<&'a [u8]>>;

/// Splits the body of a `DataRow`. `None` if it is malformed.
pub fn parse_data_row(body: &[u8]) -> Option<RowValues<'_>> {
    let mut at = Cursor::new(body, "DataRow");
    (0..at.read_count().ok()?).map(|_| at.read_value().ok()).collect()
}

/// Reads the body of a `RowDescription`: the table's OID and the column's number of each field.
/// Both are zero for a field that is computed.
pub fn parse_column_origins(body: &[u8]) -> Option<Vec<(u32, usize)>> {
    let mut at = Cursor::new(body, "RowDescription");
    let fields = (0..at.read_count().ok()?).map(|_| {
        at.read_cstring().ok()?;
        let origin = (at.read_u32().ok()?, at.read_count().ok()?);
        at.read_bytes(12).ok().map(|_| origin)
    });
    fields.collect()
}

/// Whether a Bind with these `values` asks for this column of the result in binary format.
pub fn is_binary_column(values: &[u8], column: usize) -> Option<bool> {
    let mut at = Cursor::new(&values[parameters_len(values)?..], "Bind");
    match at.read_count().ok()? {
        0 => return Some(false),
        1 => (),
        _ => drop(at.read_bytes(column * 2).ok()?),
    }
    Some(at.read_count().ok()? == 1)
}

/// The `values` of a Bind with the same parameters, whose results are text.
pub fn with_text_results(values: &[u8]) -> Option<Vec<u8>> {
    Some([&values[..parameters_len(values)?], &[0, 0]].concat())
}

/// How many bytes of a Bind's `values` come before the formats of its results.
fn parameters_len(values: &[u8]) -> Option<usize> {
    let mut at = Cursor::new(values, "Bind");
    let formats = at.read_count().ok()?;
    let mut length = 4 + at.read_bytes(formats * 2).ok()?.len();
    for _ in 0..at.read_count().ok()? {
        length += 4 + at.read_value().ok()?.map_or(0, <[u8]>::len);
    }
    Some(length)
}
