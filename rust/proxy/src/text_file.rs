//! Decodes text files as editors save them: with a byte-order mark, in UTF-16, or with Windows line
//! ends.

use std::io::{Error, ErrorKind};

/// Decodes a file's bytes, and converts its line ends to `\n`.
pub fn decode(data: &[u8]) -> Result<String, Error> {
    let text = match data {
        [0xEF, 0xBB, 0xBF, rest @ ..] => decode_utf8(rest)?,
        [0xFF, 0xFE, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xFE, 0xFF, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        plain => decode_utf8(plain)?,
    };
    if text.contains('\0') {
        return Err(decode_error("it is not a text file: it contains NUL bytes"));
    }
    if !text.contains('\r') {
        return Ok(text);
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn decode_utf8(data: &[u8]) -> Result<String, Error> {
    let text = std::str::from_utf8(data);
    text.map(str::to_owned)
        .map_err(|_| decode_error("it is not in UTF-8: save it as UTF-8"))
}

fn decode_utf16(data: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, Error> {
    let damaged = || decode_error("it looks like UTF-16 but is damaged: save it as UTF-8");
    let (pairs, []) = data.as_chunks() else {
        return Err(damaged());
    };
    let units = pairs.iter().copied().map(unit);
    char::decode_utf16(units)
        .collect::<Result<String, _>>()
        .map_err(|_| damaged())
}

fn decode_error(why: &str) -> Error {
    Error::new(ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_however_it_was_saved() {
        let list = "\"zoë\" \"word\"\n\"app\" \"x\"\n";
        let windows = list.replace('\n', "\r\n");
        let little: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = windows.encode_utf16().flat_map(u16::to_be_bytes).collect();
        let saved = [
            list.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", windows.as_bytes()].concat(),
            [b"\xFF\xFE".as_slice(), &little].concat(),
            [b"\xFE\xFF".as_slice(), &big].concat(),
            list.replace('\n', "\r").into_bytes(),
        ];
        for data in saved {
            assert_eq!(decode(&data).unwrap(), list);
        }
    }

    #[test]
    fn what_is_no_text_is_refused_by_its_cause() {
        let cases: [(&[u8], &str); 3] = [
            (b"a\0b", "NUL bytes"),
            (b"zo\xEB", "save it as UTF-8"),
            (b"\xFF\xFEa", "damaged"),
        ];
        for (data, cause) in cases {
            let told = decode(data).unwrap_err().to_string();
            assert!(told.contains(cause), "{told}");
        }
    }
}
