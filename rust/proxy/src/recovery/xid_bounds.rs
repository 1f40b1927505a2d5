//! Asks the new server which transaction IDs still mean the same (see `replay::xid_horizon`).

use std::io;

use flightmode_pooler::replay::xid_horizon::{build_last_xid_query, XidBounds};

use super::InterruptedUnit;
use crate::server::{replication_origin, ServerConn};

/// `None` if nothing is proven, or if the proxies can set no marks on this server.
pub async fn find_bounds(server: &mut ServerConn, unit: &InterruptedUnit) -> io::Result<Option<XidBounds>> {
    let (old, new) = (&unit.recorder, server.recorder.as_ref());
    let new = new.map(|new| new.backend).filter(|new| new.takes_marks);
    let (Some(new), Some(first)) = (new, old.backend.horizon) else {
        return Ok(None);
    };
    let last = old.horizon.unwrap_or(first);
    let unique_below = if new.incarnation == old.backend.incarnation {
        Some(u64::MAX)
    } else {
        let mut witnesses = unit.witnesses.clone();
        witnesses.extend([first, last].iter().filter_map(|one| one.last_commit));
        let is_trusted = replication_origin::find_trust_condition(server).await?;
        let answer = (server.query_as_login_user(&build_last_xid_query(&witnesses, is_trusted))).await?;
        let highest = answer.last_row().and_then(|[xid]| xid.parse::<u64>().ok());
        // A server that has just started shows no last commit. It may be lost next.
        let own = (server.recorder.as_mut()).and_then(|new| new.backend.horizon.as_mut());
        if let Some(own) = own.filter(|own| own.last_commit.is_none()) {
            own.last_commit = witnesses.into_iter().find(|one| Some(one.xid) == highest);
        }
        highest.map(|xid| xid + 1)
    };
    Ok(unique_below.map(|below| XidBounds::new(first, last, old.xid, below)))
}
