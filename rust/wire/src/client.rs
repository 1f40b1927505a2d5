//! The messages that a client sends after its startup packet.
//!
//! Names and SQL are borrowed from the buffer. A `Bind` keeps its values as one slice, so that its
//! statement can be renamed without touching them.

use crate::cursor::{Cursor, Malformed, write_cstring, write_message};

/// A prepared statement or a portal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementOrPortal<'a> {
    /// `S` and its name; empty is the unnamed one.
    Statement(&'a [u8]),
    /// `P` and its name.
    Portal(&'a [u8]),
}

/// `Parse`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Parse<'a> {
    /// The statement's name; empty is the unnamed one.
    pub name: &'a [u8],
    /// Its SQL.
    pub sql: &'a [u8],
    /// The types of its parameters as they were sent: four bytes each, without the count.
    pub types: &'a [u8],
}

/// `Bind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind<'a> {
    /// The portal's name; empty is the unnamed one.
    pub portal: &'a [u8],
    /// The statement's name.
    pub statement: &'a [u8],
    /// Formats and values as they were sent; checked.
    pub values: &'a [u8],
}

/// `FunctionCall`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FunctionCall<'a> {
    /// The function.
    pub oid: u32,
    /// Formats, values and the result's format as they were sent; checked.
    pub values: &'a [u8],
}

/// A message from a client in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FromClient<'a> {
    /// A simple query; any number of statements.
    Query(&'a [u8]),
    /// Prepare a statement.
    Parse(Parse<'a>),
    /// Make a portal of a statement and values.
    Bind(Bind<'a>),
    /// Ask for the description of a statement or portal.
    Describe(StatementOrPortal<'a>),
    /// Run a portal; at most `max_rows`, 0 for all.
    Execute {
        /// The portal's name.
        portal: &'a [u8],
        /// Rows before the portal is suspended; 0 or less for all.
        max_rows: i32,
    },
    /// Forget a statement or portal.
    Close(StatementOrPortal<'a>),
    /// End of a group: the server answers `ReadyForQuery`.
    Sync,
    /// Send the pending replies, without ending the group.
    Flush,
    /// Rows of a COPY.
    CopyData(&'a [u8]),
    /// End of a COPY.
    CopyDone,
    /// End of a COPY with an error; the reason.
    CopyFail(&'a [u8]),
    /// Call a function by its number (large objects).
    FunctionCall(FunctionCall<'a>),
    /// Close the connection.
    Terminate,
}

impl<'a> FromClient<'a> {
    /// Read the body of a message; the frame was checked by [`crate::FrameRules`].
    pub fn read(tag: u8, body: &'a [u8]) -> Result<Self, Malformed> {
        let mut at = Cursor::new(body, message_name(tag));
        let message = match tag {
            b'Q' => Self::Query(at.read_cstring()?),
            b'P' => Self::Parse(read_parse(&mut at)?),
            b'B' => Self::Bind(read_bind(&mut at)?),
            b'D' => Self::Describe(read_object(&mut at)?),
            b'C' => Self::Close(read_object(&mut at)?),
            b'E' => Self::Execute {
                portal: at.read_cstring()?,
                max_rows: at.read_i32()?,
            },
            b'F' => Self::FunctionCall(read_function_call(&mut at)?),
            b'd' => return Ok(Self::CopyData(body)),
            b'f' => Self::CopyFail(at.read_cstring()?),
            b'S' => Self::Sync,
            b'H' => Self::Flush,
            b'c' => Self::CopyDone,
            b'X' => Self::Terminate,
            _ => return Err(at.malformed_error()),
        };
        at.expect_end()?;
        Ok(message)
    }

    /// Append the message.
    pub fn write(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Query(sql) => write_message(out, b'Q', |out| write_cstring(out, sql)),
            Self::Parse(parse) => parse.write(out),
            Self::Bind(bind) => write_message(out, b'B', |out| {
                write_cstring(out, bind.portal);
                write_cstring(out, bind.statement);
                out.extend_from_slice(bind.values);
            }),
            Self::Describe(object) => write_message(out, b'D', |out| write_object(out, object)),
            Self::Close(object) => write_message(out, b'C', |out| write_object(out, object)),
            Self::Execute { portal, max_rows } => write_message(out, b'E', |out| {
                write_cstring(out, portal);
                out.extend_from_slice(&max_rows.to_be_bytes());
            }),
            Self::FunctionCall(call) => write_message(out, b'F', |out| {
                out.extend_from_slice(&call.oid.to_be_bytes());
                out.extend_from_slice(call.values);
            }),
            Self::CopyData(rows) => write_message(out, b'd', |out| out.extend_from_slice(rows)),
            Self::CopyFail(reason) => write_message(out, b'f', |out| write_cstring(out, reason)),
            Self::Sync => write_message(out, b'S', |_| ()),
            Self::Flush => write_message(out, b'H', |_| ()),
            Self::CopyDone => write_message(out, b'c', |_| ()),
            Self::Terminate => write_message(out, b'X', |_| ()),
        }
    }
}

impl Parse<'_> {
    /// Append the message.
    pub fn write(&self, out: &mut Vec<u8>) {
        let count = u16::try_from(self.types.len() / 4).unwrap_or(u16::MAX);
        write_message(out, b'P', |out| {
            write_cstring(out, self.name);
            write_cstring(out, self.sql);
            out.extend_from_slice(&count.to_be_bytes());
            out.extend_from_slice(&self.types[..usize::from(count) * 4]);
        });
    }
}

impl Bind<'_> {
    /// Append the message up to its values, with a length that includes them. The caller sends the
    /// values from their own buffer.
    pub fn write_head(&self, out: &mut Vec<u8>) {
        let at = out.len();
        write_message(out, b'B', |out| {
            write_cstring(out, self.portal);
            write_cstring(out, self.statement);
        });
        let length = u32::try_from(out.len() - at - 1 + self.values.len()).unwrap_or(u32::MAX);
        out[at + 1..at + 5].copy_from_slice(&length.to_be_bytes());
    }
}

fn read_parse<'a>(at: &mut Cursor<'a>) -> Result<Parse<'a>, Malformed> {
    let (name, sql) = (at.read_cstring()?, at.read_cstring()?);
    let count = at.read_count()?;
    Ok(Parse {
        name,
        sql,
        types: at.read_bytes(count * 4)?,
    })
}

fn read_bind<'a>(at: &mut Cursor<'a>) -> Result<Bind<'a>, Malformed> {
    let (portal, statement, values) = (at.read_cstring()?, at.read_cstring()?, at.remaining());
    skip_formats(at)?;
    skip_values(at)?;
    skip_formats(at)?;
    Ok(Bind {
        portal,
        statement,
        values,
    })
}

fn read_function_call<'a>(at: &mut Cursor<'a>) -> Result<FunctionCall<'a>, Malformed> {
    let (oid, values) = (at.read_u32()?, at.remaining());
    skip_formats(at)?;
    skip_values(at)?;
    at.read_bytes(2)?;
    Ok(FunctionCall { oid, values })
}

fn skip_formats(at: &mut Cursor) -> Result<(), Malformed> {
    let count = at.read_count()?;
    at.read_bytes(count * 2).map(drop)
}

fn skip_values(at: &mut Cursor) -> Result<(), Malformed> {
    for _ in 0..at.read_count()? {
        at.read_value()?;
    }
    Ok(())
}

fn read_object<'a>(at: &mut Cursor<'a>) -> Result<StatementOrPortal<'a>, Malformed> {
    match at.read_u8()? {
        b'S' => Ok(StatementOrPortal::Statement(at.read_cstring()?)),
        b'P' => Ok(StatementOrPortal::Portal(at.read_cstring()?)),
        _ => Err(at.malformed_error()),
    }
}

fn write_object(out: &mut Vec<u8>, object: StatementOrPortal) {
    let (kind, name) = match object {
        StatementOrPortal::Statement(name) => (b'S', name),
        StatementOrPortal::Portal(name) => (b'P', name),
    };
    out.push(kind);
    write_cstring(out, name);
}

fn message_name(tag: u8) -> &'static str {
    match tag {
        b'Q' => "Query",
        b'P' => "Parse",
        b'B' => "Bind",
        b'D' => "Describe",
        b'C' => "Close",
        b'E' => "Execute",
        b'F' => "FunctionCall",
        b'f' => "CopyFail",
        b'S' => "Sync",
        b'H' => "Flush",
        b'c' => "CopyDone",
        b'X' => "Terminate",
        _ => "message of an unknown type",
    }
}

/// The client's first message of a SASL exchange. All authentication messages have the tag `p`, so
/// only the server's request tells which one it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SaslInitialResponse<'a> {
    /// The mechanism that the client chose.
    pub mechanism: &'a [u8],
    /// Its first message, if there is one.
    pub data: Option<&'a [u8]>,
}

impl<'a> SaslInitialResponse<'a> {
    /// Read the body of the first `p` of a SASL exchange.  The later ones are bare data.
    pub fn read(body: &'a [u8]) -> Result<Self, Malformed> {
        let mut at = Cursor::new(body, "SASLInitialResponse");
        let response = Self {
            mechanism: at.read_cstring()?,
            data: at.read_value()?,
        };
        at.expect_end()?;
        Ok(response)
    }

    /// Append the message.
    pub fn write(&self, out: &mut Vec<u8>) {
        let length = match self.data {
            Some(data) => i32::try_from(data.len()).unwrap_or(i32::MAX),
            None => -1,
        };
        write_message(out, b'p', |out| {
            write_cstring(out, self.mechanism);
            out.extend_from_slice(&length.to_be_bytes());
            out.extend_from_slice(self.data.unwrap_or_default());
        });
    }
}

/// Append a later `p` of a SASL exchange.
pub fn write_sasl_response(out: &mut Vec<u8>, data: &[u8]) {
    write_message(out, b'p', |out| out.extend_from_slice(data));
}
