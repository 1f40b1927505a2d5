//! A client does something that the sessions of others have to know of (see `pooler::touches`).

use super::Relay;
use crate::hub::Hub;

impl Relay {
    /// Before a statement that wants a database for itself goes to its server: sessions there that
    /// serve nobody end.  Postgres waits some seconds for them.
    pub(super) fn make_way(&mut self) {
        for name in self.session.take_databases() {
            self.hub.shards.each(move |hub| hub.leave_database(&name));
        }
    }

    /// What it has done is committed.
    pub(super) fn tell_others(&mut self) {
        let Some(touched) = self.session.take_touched() else {
            return;
        };
        let database = self.pool.identity.borrow().database.clone();
        if touched.plans {
            self.hub.shards.each(move |hub| hub.forget_plans(&database));
        }
        if touched.settings {
            self.hub.shards.each(Hub::renew_servers);
        }
    }
}
