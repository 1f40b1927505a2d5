//! What statements of one client do to the servers of others (see `pooler::touches`).

use std::rc::Rc;

use super::{Hub, PoolOf};

impl Hub {
    fn pools_at(&self, database: &[u8]) -> Vec<Rc<PoolOf>> {
        let mut pools = self.all_pools();
        pools.retain(|pool| pool.identity.borrow().database == database);
        pools
    }

    /// Sessions in that database that serve nobody end, and none begins before somebody needs it.
    pub fn leave_database(self: &Rc<Self>, database: &[u8]) {
        for pool in self.pools_at(database) {
            let acts = pool.machine.borrow_mut().give_up_idle();
            pool.carry_out(self, acts);
        }
    }

    /// Who prepares a text from now on has it planned anew; who has prepared it goes by what it was
    /// told then.
    pub fn forget_plans(&self, database: &[u8]) {
        for pool in self.pools_at(database) {
            pool.stale_plans.set(pool.stale_plans.get() + 1);
        }
    }

    /// Sessions begin with other settings: those that are there serve their clients to the end of
    /// their transactions, and nobody after that.
    pub fn renew_servers(self: &Rc<Self>) {
        for pool in self.all_pools() {
            let acts = pool.machine.borrow_mut().reconnect(self.now_s());
            pool.carry_out(self, acts);
        }
    }
}
