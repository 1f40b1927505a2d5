//! The two files through which the agent and the sender talk.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Lsn, invalid_data, with_subject};

/// What the agent of a leader wants. Without the file, the sender rests.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Order {
    pub term: u64,
    pub host: String,
    pub port: u16,
    pub application_name: String,
    /// The oldest WAL that the witness must hold.
    pub keep_from: Lsn,
    /// Whether commits wait for the witness.
    pub is_awaited: bool,
}

impl Order {
    pub fn read(path: &Path) -> io::Result<Option<Self>> {
        // SQL's superuser can write here, and can't read the secrets that this process can. So no
        // link is followed, and no error quotes the file.
        let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
        let mut text = Vec::new();
        match fs::OpenOptions::new().read(true).custom_flags(flags).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened
                .map_err(with_subject(path.display()))?
                .take(4096)
                .read_to_end(&mut text)?,
        };
        // The name goes to a socket that the superuser can replace with a link to another one.
        let is_plain = |order: &Self| order.application_name.bytes().all(|one| one.is_ascii_graphic());
        let order = serde_json::from_slice(&text).ok().filter(is_plain);
        order
            .map(Some)
            .ok_or_else(|| invalid_data(format!("{} is malformed", path.display())))
    }

    /// Whether a connection that was made for `self` can carry out `next`.
    pub fn has_same_target(&self, next: &Self) -> bool {
        (self.term, &self.host, self.port) == (next.term, &next.host, next.port)
            && self.application_name == next.application_name
    }
}

/// What Postgres's own view of the sender does not say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Why no WAL is being sent.
    pub problem: Option<String>,
    /// Where the witness's newest log begins.
    pub begin: Option<Lsn>,
    pub older_logs: usize,
}

impl Report {
    pub fn write(&self, path: &Path) -> io::Result<()> {
        let draft = path.with_extension("draft");
        match fs::remove_file(&draft) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => crate::log::create_file(&draft)?.write_all(&serde_json::to_vec(self)?)?,
        }
        fs::rename(draft, path)
    }
}
