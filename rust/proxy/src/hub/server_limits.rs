//! Enforces the server limits that pools share (of a node, a database and a user), and a pool's
//! reserve.
//!
//! An idle server is closed at once to make room for a waiting client of another pool. A server
//! that would only be kept warm displaces none, or the pools would displace each other for ever.

use std::rc::Rc;

use flightmode_pooler::pool::admin::Seen;
use flightmode_pooler::pool::ServerId;
use flightmode_pooler::topology::NodeId;

use super::{limits_of, Hub, PoolOf};
use crate::login_refusal::{ConnectError, Crowded};

/// A pool gets its reserve when a client has waited this long.
const RESERVE_AFTER_S: f64 = 5.0;
/// Connections left free on a full node, for its superuser, a backup or psql.
const LEFT_TO_OTHERS: usize = 5;
/// How long the limit of a full node is remembered.
const FULL_FOR_S: f64 = 60.0;

/// The limit that was learned from a full node.
#[derive(Clone, Copy)]
pub struct Full {
    most: usize,
    until_s: f64,
}

/// A limit that several pools share.
struct Shared<'a> {
    name: &'a str,
    most: usize,
    /// Set if the limit applies to one node only.
    node: Option<NodeId>,
}

impl Shared<'_> {
    fn open(&self, pool: &PoolOf) -> usize {
        let machine = pool.machine.borrow();
        self.node
            .map_or_else(|| machine.len(), |node| machine.sessions_at(node))
    }
}

impl Hub {
    /// Handles a login that hit the connection limit of a node, user or database. Closes the
    /// longest idle of the servers that count towards that limit.
    pub fn on_crowded(self: &Rc<Self>, node: NodeId, at: &PoolOf, failure: &ConnectError) {
        let Some(crowded) = failure.crowded() else {
            return;
        };
        let mut pools = self.all_pools();
        match crowded {
            Crowded::User => pools.retain(|pool| pool.key.user == at.key.user),
            Crowded::Database => pools.retain(|pool| pool.key.database == at.key.database),
            Crowded::Node => {
                let open: usize = pools.iter().map(|pool| pool.open_at(node)).sum();
                let most = open.saturating_sub(LEFT_TO_OTHERS).max(1);
                let until_s = self.now_s() + FULL_FOR_S;
                self.full.borrow_mut().insert(node, Full { most, until_s });
                for _ in most..open {
                    self.give_up_one(&pools, Some(node), None);
                }
                return;
            }
        }
        self.give_up_one(&pools, Some(node), None);
    }

    /// Closes the longest idle server of these pools. Returns whether there was one.
    fn give_up_one(
        self: &Rc<Self>,
        pools: &[Rc<PoolOf>],
        node: Option<NodeId>,
        but: Option<ServerId>,
    ) -> bool {
        let idle = pools.iter().filter_map(|pool| {
            let seen = pool.machine.borrow().seen();
            let is_free = |seen: &&Seen| {
                seen.client.is_none()
                    && !seen.connecting
                    && Some(seen.server) != but
                    && node.is_none_or(|node| seen.node == node)
            };
            let longest = seen.iter().filter(is_free);
            let longest =
                longest.min_by(|left, right| left.idle_since_s.total_cmp(&right.idle_since_s))?;
            Some((Rc::clone(pool), *longest))
        });
        let longest =
            idle.min_by(|(_, left), (_, right)| left.idle_since_s.total_cmp(&right.idle_since_s));
        let Some((pool, longest)) = longest else {
            return false;
        };
        let acts = pool
            .machine
            .borrow_mut()
            .give_up(longest.server, self.now_s());
        pool.carry_out(self, acts);
        true
    }

    /// The node's learned limit, or 0 if none is known.
    fn most_at(&self, node: NodeId) -> usize {
        let mut full = self.full.borrow_mut();
        let now_s = self.now_s();
        full.retain(|_, full| now_s < full.until_s);
        full.get(&node).map_or(0, |full| full.most)
    }
}

impl PoolOf {
    /// The number of open servers on the node, without logins in progress.
    fn open_at(&self, node: NodeId) -> usize {
        let seen = self.machine.borrow().seen();
        let is_open = |seen: &&Seen| seen.node == node && !seen.connecting;
        seen.iter().filter(is_open).count()
    }

    /// Whether the limits of the node, the database and the user allow this login.
    pub fn has_room(self: &Rc<Self>, hub: &Rc<Hub>, server: ServerId, node: NodeId) -> bool {
        let config = hub.config();
        let of_database = config.database(&self.key.database);
        let most = of_database.map_or(0, |database| database.max_db_connections);
        let is_of_database = |pool: &PoolOf| pool.key.database == self.key.database;
        let of_user = config.users.get(&self.key.user);
        let most_of_user = of_user.map_or(0, |user| user.max_servers);
        let is_of_user = |pool: &PoolOf| pool.key.user == self.key.user;
        let share = |most: usize| match most {
            0 => 0,
            most => hub.shards.share(most).max(1),
        };
        let limit = |name, most, node| Shared { name, most, node };
        let of_node = limit("max_connections", hub.most_at(node), Some(node));
        let of_database = limit("max_db_connections", share(most), None);
        let of_user = limit("max_servers", share(most_of_user), None);
        self.is_within(hub, server, &of_node, |_| true)
            && self.is_within(hub, server, &of_database, is_of_database)
            && self.is_within(hub, server, &of_user, is_of_user)
    }

    /// Whether one limit allows the login. At the limit it does, if a client is waiting here and an
    /// idle server of those pools can be closed.
    fn is_within(
        self: &Rc<Self>,
        hub: &Rc<Hub>,
        server: ServerId,
        limit: &Shared,
        is_counted: impl Fn(&PoolOf) -> bool,
    ) -> bool {
        if limit.most == 0 {
            return true;
        }
        let mut pools = hub.all_pools();
        pools.retain(|pool| is_counted(pool));
        let open: usize = pools.iter().map(|pool| limit.open(pool)).sum();
        if open <= limit.most {
            return true;
        }
        if self.machine.borrow().oldest_wait_s().is_none() {
            return false;
        }
        if hub.give_up_one(&pools, limit.node, Some(server)) {
            return true;
        }
        let words = format!(
            "{} is {}, which leaves no server for this pool",
            limit.name, limit.most
        );
        *self.failure.borrow_mut() = Some(words);
        false
    }

    /// Adds the reserve to the pool's size after a long wait, and removes it when no client waits.
    pub fn look_at_reserve(self: &Rc<Self>, hub: &Rc<Hub>) {
        let config = hub.config();
        let Some(database) = config.database(&self.key.database) else {
            return;
        };
        let now_s = hub.now_s();
        let waited_s = self
            .machine
            .borrow()
            .oldest_wait_s()
            .map_or(0.0, |since_s| now_s - since_s);
        let (_, reserve) = config.size_of(&database, &self.key.user);
        let had = self.in_reserve.get();
        let has = reserve > 0 && (waited_s >= RESERVE_AFTER_S || (had && waited_s > 0.0));
        if self.in_reserve.replace(has) == has {
            return;
        }
        let mut limits = limits_of(&database, &self.key.user, hub);
        if has {
            limits.size += hub.shards.share(reserve);
        }
        let acts = self.machine.borrow_mut().set_limits(limits, now_s);
        self.carry_out(hub, acts);
    }
}
