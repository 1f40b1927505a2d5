//! `ErrorResponse` and `NoticeResponse`, which have the same fields.
//!
//! Any field may be missing or repeated, and unknown fields are kept. At worst, a hostile server
//! produces a report without a code.
//!
//! Source: Postgres manual, "Error and Notice Message Fields".

use crate::cursor::{Cursor, Malformed, write_cstring, write_message};

/// The fields of an error or notice, in their original order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorFields<'a> {
    fields: Vec<(u8, &'a [u8])>,
}

impl<'a> ErrorFields<'a> {
    /// Read the body of an `ErrorResponse` or `NoticeResponse`.
    pub fn read(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut at = Cursor::new(body, "ErrorResponse or NoticeResponse");
        let mut fields = Vec::new();
        loop {
            match at.read_u8()? {
                0 => break,
                kind => fields.push((kind, at.read_cstring()?)),
            }
        }
        at.expect_end()?;
        Ok(Self { fields })
    }

    /// Builds a report from a severity, an SQLSTATE and a message.
    pub fn new(severity: &'a str, code: &'a str, message: &'a str) -> Self {
        let severity = severity.as_bytes();
        Self {
            fields: vec![
                (b'S', severity),
                (b'V', severity),
                (b'C', code.as_bytes()),
                (b'M', message.as_bytes()),
            ],
        }
    }

    /// Adds a field (`D` detail, `H` hint).
    #[must_use]
    pub fn with_field(mut self, kind: u8, value: &'a str) -> Self {
        self.fields.push((kind, value.as_bytes()));
        self
    }

    /// Changes the severity to FATAL.
    #[must_use]
    pub fn into_fatal(mut self) -> Self {
        for (kind, value) in &mut self.fields {
            if matches!(kind, b'S' | b'V') {
                *value = b"FATAL";
            }
        }
        self
    }

    /// A field by its letter; the first, if it is there twice.
    pub fn field(&self, kind: u8) -> Option<&'a [u8]> {
        self.fields
            .iter()
            .find(|(found, _)| *found == kind)
            .map(|(_, value)| *value)
    }

    /// The SQLSTATE, if it is there and well-formed.
    pub fn sqlstate(&self) -> Option<&'a str> {
        let code = self.field(b'C')?;
        let is_code = code.len() == 5 && code.iter().all(u8::is_ascii_alphanumeric);
        if is_code { std::str::from_utf8(code).ok() } else { None }
    }

    /// Whether the server ends the session after this.  Read from the severity that is never
    /// translated (since 9.6).
    pub fn is_fatal(&self) -> bool {
        matches!(self.field(b'V'), Some(b"FATAL" | b"PANIC"))
    }

    /// Whether this notice says that a commit did not wait for its standby.
    ///
    /// The tag that follows looks like a success, but is none. The notice is recognised by its
    /// routine, because its text is translated and its code is generic.
    pub fn is_unconfirmed_commit(&self) -> bool {
        self.field(b'R') == Some(b"SyncRepWaitForLSN")
    }

    /// Whether this notice announces an immediate exit, after which nothing more is sent
    /// (`postgres.c`).
    pub fn is_immediate_shutdown(&self) -> bool {
        self.field(b'R') == Some(b"quickdie")
    }

    /// Append it as an error.
    pub fn write_error(&self, out: &mut Vec<u8>) {
        self.write(out, b'E');
    }

    /// Append it as a notice.
    pub fn write_notice(&self, out: &mut Vec<u8>) {
        self.write(out, b'N');
    }

    fn write(&self, out: &mut Vec<u8>, tag: u8) {
        write_message(out, tag, |out| {
            for (kind, value) in &self.fields {
                out.push(*kind);
                write_cstring(out, value);
            }
            out.push(0);
        });
    }
}
