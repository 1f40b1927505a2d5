//! Invalidates the servers and plans that a client's statement has made stale (see
//! `pooler::invalidation`).

use std::rc::Rc;

use super::{ServerPool, ShardState};

impl ShardState {
    fn pools_of_database(&self, database: &[u8]) -> Vec<Rc<ServerPool>> {
        let mut pools = self.all_pools();
        pools.retain(|pool| pool.identity.borrow().database == database);
        pools
    }

    /// Closes the idle servers of this database, and opens none until a client needs one.
    pub fn vacate_database(self: &Rc<Self>, database: &[u8]) {
        for pool in self.pools_of_database(database) {
            let acts = pool.machine.borrow_mut().close_all_idle();
            pool.apply_actions(self, acts);
        }
    }

    /// Makes statements that are prepared from now on get a new plan. Existing ones keep their plan
    /// and description. With `of_routines`, the functions are read again too.
    pub fn invalidate_plans(&self, database: &[u8], of_routines: bool) {
        for pool in self.pools_of_database(database) {
            pool.stale_plans.set(pool.stale_plans.get() + 1);
            let changes = &pool.routines.changes;
            changes.set(changes.get() + u64::from(of_routines));
        }
    }

    /// Replaces all servers, because new sessions have other default settings. Busy servers finish
    /// their transactions first.
    pub fn renew_servers(self: &Rc<Self>) {
        for pool in self.all_pools() {
            pool.renew_servers(self);
        }
    }
}
