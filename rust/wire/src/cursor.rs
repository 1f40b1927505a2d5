//! Reads and writes the fields of a message's body. Every read is checked: a short body is an
//! error, never a panic.

/// A message with a valid frame and an invalid body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {what}")]
pub struct Malformed {
    /// The name of the message, as in the manual.
    pub what: &'static str,
}

pub(crate) struct Cursor<'a> {
    rest: &'a [u8],
    what: &'static str,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(rest: &'a [u8], what: &'static str) -> Self {
        Self { rest, what }
    }

    pub(crate) fn malformed_error(&self) -> Malformed {
        Malformed { what: self.what }
    }

    pub(crate) fn read_bytes(&mut self, count: usize) -> Result<&'a [u8], Malformed> {
        if count > self.rest.len() {
            return Err(self.malformed_error());
        }
        let (taken, rest) = self.rest.split_at(count);
        self.rest = rest;
        Ok(taken)
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.read_bytes(N)?);
        Ok(bytes)
    }

    pub(crate) fn read_u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.read_array::<1>()?[0])
    }

    /// Reads a count. It is unsigned, because a server accepts up to 65535 parameters.
    pub(crate) fn read_count(&mut self) -> Result<usize, Malformed> {
        Ok(usize::from(u16::from_be_bytes(self.read_array()?)))
    }

    pub(crate) fn read_i32(&mut self) -> Result<i32, Malformed> {
        Ok(i32::from_be_bytes(self.read_array()?))
    }

    pub(crate) fn read_u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_be_bytes(self.read_array()?))
    }

    /// Reads a string, and skips its NUL.
    pub(crate) fn read_cstring(&mut self) -> Result<&'a [u8], Malformed> {
        // Most names are empty, and a search has a setup cost.
        let end = match self.rest.first() {
            Some(0) => 0,
            _ => memchr::memchr(0, self.rest).ok_or(self.malformed_error())?,
        };
        let text = self.read_bytes(end)?;
        self.read_bytes(1)?;
        Ok(text)
    }

    /// Reads a value after its length. `None` is NULL.
    pub(crate) fn read_value(&mut self) -> Result<Option<&'a [u8]>, Malformed> {
        match self.read_i32()? {
            -1 => Ok(None),
            length => {
                let length = usize::try_from(length).map_err(|_| self.malformed_error())?;
                self.read_bytes(length).map(Some)
            }
        }
    }

    pub(crate) fn remaining(&self) -> &'a [u8] {
        self.rest
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn expect_end(&self) -> Result<(), Malformed> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(self.malformed_error())
        }
    }
}

/// Append a typed message; `body` appends what comes after the length.
pub(crate) fn write_message(out: &mut Vec<u8>, tag: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(tag);
    write_untyped(out, body);
}

/// Append a message without a type (start-up packets).
pub(crate) fn write_untyped(out: &mut Vec<u8>, body: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    body(out);
    let length = u32::try_from(out.len() - at).unwrap_or(u32::MAX);
    out[at..at + 4].copy_from_slice(&length.to_be_bytes());
}

/// Append a string and its NUL. The string is cut at an embedded NUL, or its tail would be read as
/// the next field.
pub(crate) fn write_cstring(out: &mut Vec<u8>, text: &[u8]) {
    let end = text.iter().position(|byte| *byte == 0).unwrap_or(text.len());
    out.extend_from_slice(&text[..end]);
    out.push(0);
}
