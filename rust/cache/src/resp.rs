//! Finds the messages of Redis' protocol in a stream.  Source: its specification, RESP2 and RESP3.
//!
//! The relay passes on the bytes that it got.  So unlike a client's parser, this one builds no values.

use std::io::{self, Write};

use tokio::io::{AsyncRead, AsyncReadExt};

/// The unit's memory limit has room for one such message.
const MOST_BYTES: usize = 256 << 20;
const USUAL_BYTES: usize = 16 << 10;

pub fn invalid_data(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// The bytes that have come from one side.  Each is scanned once, however many reads a message takes.
#[derive(Default)]
pub struct Messages {
    buffer: Vec<u8>,
    /// Where the next message begins.
    start: usize,
    /// Where its next value begins.
    scanned: usize,
    /// How many values it still lacks.  0: its first line has not been read.
    missing: usize,
}

impl Messages {
    /// Reads more.  Returns false at the end of the stream.  It may be cancelled.
    pub async fn read_from(&mut self, stream: &mut (impl AsyncRead + Unpin)) -> io::Result<bool> {
        self.buffer.drain(..self.start);
        self.scanned -= self.start;
        self.start = 0;
        if self.buffer.len() > MOST_BYTES {
            return Err(invalid_data("a message is larger than 256 MB"));
        }
        if self.buffer.is_empty() {
            self.buffer.shrink_to(16 * USUAL_BYTES);
        }
        self.buffer.reserve(USUAL_BYTES);
        Ok(stream.read_buf(&mut self.buffer).await? > 0)
    }

    /// Returns the next reply, if it is complete.
    pub fn next_reply(&mut self) -> io::Result<Option<&[u8]>> {
        self.missing = self.missing.max(1);
        while self.missing > 0 {
            let Some(value) = scan_value(&self.buffer[self.scanned..])? else {
                return Ok(None);
            };
            self.scanned += value.length;
            self.missing = (self.missing - 1).saturating_add(value.members);
        }
        Ok(Some(self.take_scanned()))
    }

    /// Returns the next command, if it is complete.  It is an array, or a line of words.
    pub fn next_command(&mut self) -> io::Result<Option<&[u8]>> {
        let rest = &self.buffer[self.start..];
        if rest.first() == Some(&b'*') {
            return self.next_reply();
        }
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            return Ok(None);
        };
        self.scanned = self.start + end + 1;
        Ok(Some(self.take_scanned()))
    }

    fn take_scanned(&mut self) -> &[u8] {
        let start = std::mem::replace(&mut self.start, self.scanned);
        &self.buffer[start..self.scanned]
    }
}

/// A single value, or the head of an aggregate.
struct Value<'a> {
    length: usize,
    members: usize,
    string: Option<&'a [u8]>,
}

fn scan_value(bytes: &[u8]) -> io::Result<Option<Value<'_>>> {
    let Some(line_end) = bytes.iter().position(|byte| *byte == b'\n') else {
        return Ok(None);
    };
    let [kind, line @ .., b'\r'] = &bytes[..line_end] else {
        return Err(invalid_data("a line is not in Redis' protocol"));
    };
    let mut value = Value {
        length: line_end + 1,
        members: 0,
        string: None,
    };
    if !b"$=!*~>%|".contains(kind) || line == b"-1" {
        return Ok(Some(value));
    }
    let count = parse_word::<u32>(line).ok_or_else(|| invalid_data("a length is no number"))? as usize;
    match kind {
        b'*' | b'~' | b'>' => value.members = count,
        b'%' => value.members = 2 * count,
        // An attribute stands before the value that it describes.
        b'|' => value.members = 2 * count + 1,
        _ if bytes.len() < value.length + count + 2 => return Ok(None),
        _ => {
            value.string = Some(&bytes[value.length..][..count]);
            value.length += count + 2;
        }
    }
    Ok(Some(value))
}

/// Lists the bulk strings of a complete message, at any depth.
pub fn list_strings(mut message: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            let value = scan_value(message).ok()??;
            message = &message[value.length..];
            if value.string.is_some() {
                return value.string;
            }
        }
    })
}

pub fn parse_word<T: std::str::FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

pub fn is_error(reply: &[u8]) -> bool {
    matches!(reply.first(), Some(b'-' | b'!'))
}

pub fn write_command(output: &mut Vec<u8>, words: &[&[u8]]) {
    let write_head = |output: &mut Vec<u8>, kind: char, count: usize| {
        write!(output, "{kind}{count}\r\n").expect("a vector takes any write");
    };
    write_head(output, '*', words.len());
    for word in words {
        write_head(output, '$', word.len());
        output.extend_from_slice(word);
        output.extend_from_slice(b"\r\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLIES: [&[u8]; 9] = [
        b"+OK\r\n",
        b"$-1\r\n",
        b"*-1\r\n",
        b"*0\r\n",
        b"$4\r\n\r\n\r\n\r\n",
        b"*2\r\n*1\r\n:1\r\n$0\r\n\r\n",
        b"%1\r\n=5\r\ntxt:a\r\n~2\r\n_\r\n,1.5\r\n",
        b"|1\r\n+key\r\n#t\r\n(12\r\n",
        b">2\r\n$7\r\nmessage\r\n!3\r\nERR\r\n",
    ];

    #[tokio::test]
    async fn replies_are_found_however_the_stream_is_cut() {
        let stream = REPLIES.concat();
        for size in 1..=stream.len() {
            let mut messages = Messages::default();
            let mut replies = Vec::new();
            for mut piece in stream.chunks(size) {
                assert!(messages.read_from(&mut piece).await.unwrap());
                while let Some(reply) = messages.next_reply().unwrap() {
                    replies.push(reply.to_vec());
                }
            }
            assert_eq!(replies, REPLIES);
        }
    }

    #[tokio::test]
    async fn a_length_that_is_no_number_is_refused() {
        for mut stream in [&b"*x\r\n"[..], b"*1\r\n$99999999999999999999\r\n", b"*1\r\n\n"] {
            let mut messages = Messages::default();
            messages.read_from(&mut stream).await.unwrap();
            assert!(messages.next_command().is_err());
        }
    }
}
