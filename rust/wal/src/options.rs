//! Parses the command line.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use lexopt::Error;
use lexopt::prelude::*;

use crate::fetch::{FetchOptions, Source};
use crate::send::SendOptions;
use crate::serve::ServeOptions;
use crate::tail::TailOptions;

pub const USAGE: &str = "\
flightmode-wal: copies the primary's WAL to the witness, which can't read it, and fetches it back.

usage: flightmode-wal serve --host HOST --port PORT --tls-dir DIR --store-dir DIR --node NAME…
                            [--crl-file PATH] [--most-bytes N]
       flightmode-wal send  --socket PATH --user ROLE --tls-dir DIR --secret-file PATH
                            --order-file PATH --report-file PATH
       flightmode-wal list  SOURCE
       flightmode-wal fetch SOURCE --secret-file PATH… --into NEW_DIR [--from POSITION] [--log NUMBER]
       flightmode-wal check-tail SOURCE --secret-file PATH… --log NUMBER --fork POSITION
       flightmode-wal --version, --help

SOURCE is `--host HOST --port PORT --tls-dir DIR`, or `--store-dir DIR`. A POSITION is a number of bytes.
";

pub enum Command {
    Print(String),
    Serve(ServeOptions),
    Send(SendOptions),
    List(Source),
    Fetch(FetchOptions),
    CheckTail(TailOptions),
}

/// The options that no command has taken yet.
#[derive(Default)]
struct Given(BTreeMap<String, Vec<OsString>>);

pub fn parse(args: impl IntoIterator<Item = OsString>) -> Result<Command, Error> {
    let mut parser = lexopt::Parser::from_args(args);
    let (mut verb, mut given) = (None, Given::default());
    while let Some(arg) = parser.next()? {
        match arg {
            Long("help") => return Ok(Command::Print(USAGE.into())),
            Long("version") => {
                let version = concat!("flightmode-wal ", env!("CARGO_PKG_VERSION"), "\n");
                return Ok(Command::Print(version.into()));
            }
            Long(name) => given.0.entry(name.to_owned()).or_default().push(parser.value()?),
            Value(word) if verb.is_none() => verb = Some(word.string()?),
            _ => return Err(arg.unexpected()),
        }
    }
    let command = build_command(verb.as_deref().ok_or("a command is missing")?, &mut given)?;
    match given.0.into_keys().next() {
        Some(name) => Err(Error::UnexpectedOption(format!("--{name}"))),
        None => Ok(command),
    }
}

fn build_command(verb: &str, given: &mut Given) -> Result<Command, Error> {
    Ok(match verb {
        "serve" => Command::Serve(ServeOptions {
            host: given.take("host")?,
            port: given.take("port")?,
            tls_dir: given.take("tls-dir")?,
            store_dir: given.take("store-dir")?,
            nodes: given.take_all("node")?,
            crl_file: given.take_optional("crl-file")?,
            most_bytes: given.take_optional("most-bytes")?,
        }),
        "send" => Command::Send(SendOptions {
            socket: given.take("socket")?,
            user: given.take("user")?,
            tls_dir: given.take("tls-dir")?,
            secret_file: given.take("secret-file")?,
            order_file: given.take("order-file")?,
            report_file: given.take("report-file")?,
        }),
        "list" => Command::List(given.take_source()?),
        "fetch" => Command::Fetch(FetchOptions {
            source: given.take_source()?,
            secret_files: given.take_all("secret-file")?,
            log: given.take_optional("log")?,
            from: given.take_optional("from")?.unwrap_or(0),
            into: given.take("into")?,
        }),
        "check-tail" => Command::CheckTail(TailOptions {
            source: given.take_source()?,
            secret_files: given.take_all("secret-file")?,
            log: given.take("log")?,
            fork: given.take("fork")?,
        }),
        _ => return Err(format!("there is no command {verb:?}").into()),
    })
}

impl Given {
    fn take_all<T: FromStr>(&mut self, name: &str) -> Result<Vec<T>, Error> {
        let values = self.0.remove(name).ok_or_else(|| format!("--{name} is missing"))?;
        let parse_value = |value: &OsString| {
            let parsed = value.to_str().and_then(|text| text.parse().ok());
            parsed.ok_or_else(|| format!("--{name} can't be {}", value.to_string_lossy()).into())
        };
        values.iter().map(parse_value).collect()
    }

    fn take<T: FromStr>(&mut self, name: &str) -> Result<T, Error> {
        let [value] = <[T; 1]>::try_from(self.take_all(name)?).map_err(|_| format!("--{name} is given twice"))?;
        Ok(value)
    }

    fn take_optional<T: FromStr>(&mut self, name: &str) -> Result<Option<T>, Error> {
        self.0.contains_key(name).then(|| self.take(name)).transpose()
    }

    fn take_source(&mut self) -> Result<Source, Error> {
        if let Some(dir) = self.take_optional::<PathBuf>("store-dir")? {
            return Ok(Source::Directory(dir));
        }
        Ok(Source::Witness {
            host: self.take("host")?,
            port: self.take("port")?,
            tls_dir: self.take("tls-dir")?,
        })
    }
}
