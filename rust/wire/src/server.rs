//! The messages that a server sends.
//!
//! Rows and their descriptions stay unparsed slices, because the proxy nearly always just forwards
//! them.

use crate::cursor::{Cursor, Malformed, write_cstring, write_message};
use crate::error_fields::ErrorFields;
use crate::startup::CancelKey;

/// The transaction status in `ReadyForQuery`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub enum TxStatus {
    /// `I`: in no transaction.
    #[default]
    Idle,
    /// `T`: in a transaction.
    Open,
    /// `E`: in a failed transaction; only its end is accepted.
    Failed,
}

impl TxStatus {
    /// The letter on the wire.
    pub fn as_byte(self) -> u8 {
        match self {
            Self::Idle => b'I',
            Self::Open => b'T',
            Self::Failed => b'E',
        }
    }
}

/// The server's request for authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Authentication<'a> {
    /// The login has succeeded.
    Ok,
    /// The password itself.
    CleartextPassword,
    /// Its MD5 with this salt.
    Md5Password([u8; 4]),
    /// SASL by one of these mechanisms.
    Sasl(Vec<&'a [u8]>),
    /// The next message of the exchange.
    SaslContinue(&'a [u8]),
    /// The last one.
    SaslFinal(&'a [u8]),
    /// An unsupported method (Kerberos, GSS, SSPI).
    Other {
        /// Its number.
        number: u32,
        /// What comes with it.
        data: &'a [u8],
    },
}

/// A message from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FromServer<'a> {
    /// `R`.
    Authentication(Authentication<'a>),
    /// `K`: the key for cancel requests.
    BackendKeyData(CancelKey),
    /// `S`: a setting that is reported.
    ParameterStatus {
        /// Its name.
        name: &'a [u8],
        /// Its value.
        value: &'a [u8],
    },
    /// `v`: the server does not support the startup packet's version or options.
    NegotiateProtocolVersion {
        /// Major version in the upper sixteen bits, minor in the lower.
        version: u32,
        /// The options that the server does not know.
        unknown: Vec<&'a [u8]>,
    },
    /// `Z`.
    ReadyForQuery(TxStatus),
    /// `C`: the tag, as `INSERT 0 1`.
    CommandComplete(&'a [u8]),
    /// `E`.
    Error(ErrorFields<'a>),
    /// `N`.
    Notice(ErrorFields<'a>),
    /// `A`.
    Notification {
        /// The process that notifies.
        pid: u32,
        /// The channel.
        channel: &'a [u8],
        /// The payload, maybe empty.
        payload: &'a [u8],
    },
    /// `1`.
    ParseComplete,
    /// `2`.
    BindComplete,
    /// `3`.
    CloseComplete,
    /// `n`.
    NoData,
    /// `s`: a portal has more rows.
    PortalSuspended,
    /// `I`.
    EmptyQueryResponse,
    /// `T`: unread.
    RowDescription(&'a [u8]),
    /// `t`: unread.
    ParameterDescription(&'a [u8]),
    /// `D`: unread.
    DataRow(&'a [u8]),
    /// `V`: unread.
    FunctionCallResponse(&'a [u8]),
    /// `G`: the client may send rows; formats unread.
    CopyIn(&'a [u8]),
    /// `H`: rows follow; formats unread.
    CopyOut(&'a [u8]),
    /// `W`: both ways (replication); formats unread.
    CopyBoth(&'a [u8]),
    /// `d`.
    CopyData(&'a [u8]),
    /// `c`.
    CopyDone,
}

impl<'a> FromServer<'a> {
    /// Read the body of a message; the frame was checked by [`crate::FrameRules`].
    pub fn read(tag: u8, body: &'a [u8]) -> Result<Self, Malformed> {
        let mut at = Cursor::new(body, message_name(tag));
        let message = match tag {
            b'1' => Self::ParseComplete,
            b'2' => Self::BindComplete,
            b'3' => Self::CloseComplete,
            b'n' => Self::NoData,
            b's' => Self::PortalSuspended,
            b'I' => Self::EmptyQueryResponse,
            b'c' => Self::CopyDone,
            b'T' => return Ok(Self::RowDescription(body)),
            b't' => return Ok(Self::ParameterDescription(body)),
            b'D' => return Ok(Self::DataRow(body)),
            b'V' => return Ok(Self::FunctionCallResponse(body)),
            b'G' => return Ok(Self::CopyIn(body)),
            b'H' => return Ok(Self::CopyOut(body)),
            b'W' => return Ok(Self::CopyBoth(body)),
            b'd' => return Ok(Self::CopyData(body)),
            b'E' => return ErrorFields::read(body).map(Self::Error),
            b'N' => return ErrorFields::read(body).map(Self::Notice),
            b'R' => return read_authentication(at).map(Self::Authentication),
            b'K' => return CancelKey::read(body).map(Self::BackendKeyData),
            b'S' => Self::ParameterStatus {
                name: at.read_cstring()?,
                value: at.read_cstring()?,
            },
            b'Z' => Self::ReadyForQuery(read_status(&mut at)?),
            b'C' => Self::CommandComplete(at.read_cstring()?),
            b'A' => Self::Notification {
                pid: at.read_u32()?,
                channel: at.read_cstring()?,
                payload: at.read_cstring()?,
            },
            b'v' => read_negotiation(&mut at)?,
            _ => return Err(at.malformed_error()),
        };
        at.expect_end()?;
        Ok(message)
    }

    /// Append the message.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Authentication(request) => write_authentication(out, request),
            Self::BackendKeyData(key) => write_message(out, b'K', |out| key.write_fields(out)),
            Self::ParameterStatus { name, value } => write_message(out, b'S', |out| {
                write_cstring(out, name);
                write_cstring(out, value);
            }),
            Self::NegotiateProtocolVersion { version, unknown } => {
                write_message(out, b'v', |out| {
                    out.extend_from_slice(&version.to_be_bytes());
                    let count = u32::try_from(unknown.len()).unwrap_or(u32::MAX);
                    out.extend_from_slice(&count.to_be_bytes());
                    for name in unknown {
                        write_cstring(out, name);
                    }
                });
            }
            Self::ReadyForQuery(status) => {
                write_message(out, b'Z', |out| out.push(status.as_byte()));
            }
            Self::CommandComplete(tag) => write_message(out, b'C', |out| write_cstring(out, tag)),
            Self::Error(report) => report.write_error(out),
            Self::Notice(report) => report.write_notice(out),
            Self::Notification { pid, channel, payload } => write_message(out, b'A', |out| {
                out.extend_from_slice(&pid.to_be_bytes());
                write_cstring(out, channel);
                write_cstring(out, payload);
            }),
            Self::ParseComplete => write_message(out, b'1', |_| ()),
            Self::BindComplete => write_message(out, b'2', |_| ()),
            Self::CloseComplete => write_message(out, b'3', |_| ()),
            Self::NoData => write_message(out, b'n', |_| ()),
            Self::PortalSuspended => write_message(out, b's', |_| ()),
            Self::EmptyQueryResponse => write_message(out, b'I', |_| ()),
            Self::CopyDone => write_message(out, b'c', |_| ()),
            Self::RowDescription(body) => write_raw(out, b'T', body),
            Self::ParameterDescription(body) => write_raw(out, b't', body),
            Self::DataRow(body) => write_raw(out, b'D', body),
            Self::FunctionCallResponse(body) => write_raw(out, b'V', body),
            Self::CopyIn(body) => write_raw(out, b'G', body),
            Self::CopyOut(body) => write_raw(out, b'H', body),
            Self::CopyBoth(body) => write_raw(out, b'W', body),
            Self::CopyData(body) => write_raw(out, b'd', body),
        }
    }
}

fn write_raw(out: &mut Vec<u8>, tag: u8, body: &[u8]) {
    write_message(out, tag, |out| out.extend_from_slice(body));
}

fn read_status(at: &mut Cursor) -> Result<TxStatus, Malformed> {
    match at.read_u8()? {
        b'I' => Ok(TxStatus::Idle),
        b'T' => Ok(TxStatus::Open),
        b'E' => Ok(TxStatus::Failed),
        _ => Err(at.malformed_error()),
    }
}

fn read_negotiation<'a>(at: &mut Cursor<'a>) -> Result<FromServer<'a>, Malformed> {
    let version = at.read_u32()?;
    let count = at.read_u32()?;
    let mut unknown = Vec::new();
    for _ in 0..count {
        // Each name has at least one byte, so a wrong count fails at the end of the body.
        unknown.push(at.read_cstring()?);
    }
    Ok(FromServer::NegotiateProtocolVersion { version, unknown })
}

fn read_authentication(mut at: Cursor) -> Result<Authentication, Malformed> {
    let request = match at.read_u32()? {
        0 => Authentication::Ok,
        3 => Authentication::CleartextPassword,
        5 => {
            let mut salt = [0; 4];
            salt.copy_from_slice(at.read_bytes(4)?);
            Authentication::Md5Password(salt)
        }
        10 => Authentication::Sasl(read_mechanisms(&mut at)?),
        11 => return Ok(Authentication::SaslContinue(at.remaining())),
        12 => return Ok(Authentication::SaslFinal(at.remaining())),
        number => {
            return Ok(Authentication::Other {
                number,
                data: at.remaining(),
            });
        }
    };
    at.expect_end()?;
    Ok(request)
}

fn read_mechanisms<'a>(at: &mut Cursor<'a>) -> Result<Vec<&'a [u8]>, Malformed> {
    let mut mechanisms = Vec::new();
    loop {
        match at.read_cstring()? {
            b"" => return Ok(mechanisms),
            name => mechanisms.push(name),
        }
    }
}

fn write_authentication(out: &mut Vec<u8>, request: &Authentication) {
    write_message(out, b'R', |out| {
        let number: u32 = match request {
            Authentication::Ok => 0,
            Authentication::CleartextPassword => 3,
            Authentication::Md5Password(_) => 5,
            Authentication::Sasl(_) => 10,
            Authentication::SaslContinue(_) => 11,
            Authentication::SaslFinal(_) => 12,
            Authentication::Other { number, .. } => *number,
        };
        out.extend_from_slice(&number.to_be_bytes());
        match request {
            Authentication::Md5Password(salt) => out.extend_from_slice(salt),
            Authentication::Sasl(mechanisms) => {
                for name in mechanisms {
                    write_cstring(out, name);
                }
                out.push(0);
            }
            Authentication::SaslContinue(data)
            | Authentication::SaslFinal(data)
            | Authentication::Other { data, .. } => {
                out.extend_from_slice(data);
            }
            _ => (),
        }
    });
}

fn message_name(tag: u8) -> &'static str {
    match tag {
        b'R' => "Authentication",
        b'S' => "ParameterStatus",
        b'Z' => "ReadyForQuery",
        b'C' => "CommandComplete",
        b'A' => "NotificationResponse",
        b'v' => "NegotiateProtocolVersion",
        b'1' | b'2' | b'3' | b'n' | b's' | b'I' | b'c' => "message without a body",
        _ => "message of an unknown type",
    }
}
