//! Enforces the server limits that pools share (of a node, a database and a user), and a pool's
//! reserve.
//!
//! An idle server is closed at once to make room for a waiting client of another pool. A server
//! that would only be kept warm displaces none, or the pools would displace each other for ever.

use std::rc::Rc;

use flightmode_pooler::pool::ServerId;
use flightmode_pooler::pool::admin::ServerInfo;
use flightmode_pooler::topology::NodeId;

use super::{ServerPool, ShardState, pool_limits};
use crate::login_refusal::{ConnectError, ConnectionLimit};

/// A pool gets its reserve when a client has waited this long.
const RESERVE_AFTER_S: f64 = 5.0;
/// Connections left free on a full node, for its superuser, a backup or psql.
const LEFT_TO_OTHERS: usize = 5;
/// How long the limit of a full node is remembered.
const FULL_FOR_S: f64 = 60.0;

/// The limit that was learned from a full node.
#[derive(Clone, Copy)]
pub struct LearnedLimit {
    most: usize,
    until_s: f64,
}

/// A limit that several pools share.
struct SharedLimit<'a> {
    name: &'a str,
    most: usize,
    /// Set if the limit applies to one node only.
    node: Option<NodeId>,
}

impl SharedLimit<'_> {
    fn count_open(&self, pool: &ServerPool) -> usize {
        let machine = pool.machine.borrow();
        self.node
            .map_or_else(|| machine.len(), |node| machine.sessions_on_node(node))
    }
}

impl ShardState {
    /// Handles a login that hit the connection limit of a node, user or database. Closes the
    /// longest idle of the servers that count towards that limit.
    pub fn on_too_many_connections(self: &Rc<Self>, node: NodeId, at: &ServerPool, failure: &ConnectError) {
        let Some(crowded) = failure.exceeded_limit() else {
            return;
        };
        let mut pools = self.all_pools();
        match crowded {
            ConnectionLimit::User => pools.retain(|pool| pool.key.user == at.key.user),
            ConnectionLimit::Database => pools.retain(|pool| pool.key.database == at.key.database),
            ConnectionLimit::Node => {
                let open: usize = pools.iter().map(|pool| pool.count_open_on(node)).sum();
                let most = open.saturating_sub(LEFT_TO_OTHERS).max(1);
                let until_s = self.now_s() + FULL_FOR_S;
                self.full.borrow_mut().insert(node, LearnedLimit { most, until_s });
                for _ in most..open {
                    self.evict_idle_server(&pools, Some(node), None);
                }
                return;
            }
        }
        self.evict_idle_server(&pools, Some(node), None);
    }

    /// Closes the longest idle server of these pools. Returns whether there was one.
    fn evict_idle_server(
        self: &Rc<Self>,
        pools: &[Rc<ServerPool>],
        node: Option<NodeId>,
        but: Option<ServerId>,
    ) -> bool {
        let idle = pools.iter().filter_map(|pool| {
            let seen = pool.machine.borrow().list_servers();
            let is_free = |seen: &&ServerInfo| {
                seen.client.is_none()
                    && !seen.connecting
                    && Some(seen.server) != but
                    && node.is_none_or(|node| seen.node == node)
            };
            let longest = seen.iter().filter(is_free);
            let longest = longest.min_by(|left, right| left.idle_since_s.total_cmp(&right.idle_since_s))?;
            Some((Rc::clone(pool), *longest))
        });
        let longest = idle.min_by(|(_, left), (_, right)| left.idle_since_s.total_cmp(&right.idle_since_s));
        let Some((pool, longest)) = longest else {
            return false;
        };
        let acts = pool.machine.borrow_mut().evict_server(longest.server, self.now_s());
        pool.apply_actions(self, acts);
        true
    }

    /// The node's learned limit, or 0 if none is known.
    fn learned_limit(&self, node: NodeId) -> usize {
        let mut full = self.full.borrow_mut();
        let now_s = self.now_s();
        full.retain(|_, full| now_s < full.until_s);
        full.get(&node).map_or(0, |full| full.most)
    }
}

impl ServerPool {
    /// The number of open servers on the node, without logins in progress.
    fn count_open_on(&self, node: NodeId) -> usize {
        let seen = self.machine.borrow().list_servers();
        let is_open = |seen: &&ServerInfo| seen.node == node && !seen.connecting;
        seen.iter().filter(is_open).count()
    }

    /// Whether the limits of the node, the database and the user allow this login.
    pub fn has_room(self: &Rc<Self>, shard: &Rc<ShardState>, server: ServerId, node: NodeId) -> bool {
        let config = shard.config();
        let of_database = config.database(&self.key.database);
        let most = of_database.map_or(0, |database| database.max_db_connections);
        let is_of_database = |pool: &ServerPool| pool.key.database == self.key.database;
        let of_user = config.users.get(&self.key.user);
        let most_of_user = of_user.map_or(0, |user| user.max_servers);
        let is_of_user = |pool: &ServerPool| pool.key.user == self.key.user;
        let portion = |most: usize| match most {
            0 => 0,
            most => shard.shards.share_of_limit(most).max(1),
        };
        let limit = |name, most, node| SharedLimit { name, most, node };
        let of_node = limit("max_connections", shard.learned_limit(node), Some(node));
        let of_database = limit("max_db_connections", portion(most), None);
        let of_user = limit("max_servers", portion(most_of_user), None);
        self.is_within_limit(shard, server, &of_node, |_| true)
            && self.is_within_limit(shard, server, &of_database, is_of_database)
            && self.is_within_limit(shard, server, &of_user, is_of_user)
    }

    /// Whether one limit allows the login. At the limit it does, if a client is waiting here and an
    /// idle server of those pools can be closed.
    fn is_within_limit(
        self: &Rc<Self>,
        shard: &Rc<ShardState>,
        server: ServerId,
        limit: &SharedLimit,
        is_counted: impl Fn(&ServerPool) -> bool,
    ) -> bool {
        if limit.most == 0 {
            return true;
        }
        let mut pools = shard.all_pools();
        pools.retain(|pool| is_counted(pool));
        let open: usize = pools.iter().map(|pool| limit.count_open(pool)).sum();
        if open <= limit.most {
            return true;
        }
        if self.machine.borrow().oldest_wait_s().is_none() {
            return false;
        }
        if shard.evict_idle_server(&pools, limit.node, Some(server)) {
            return true;
        }
        let words = format!("{} is {}, which leaves no server for this pool", limit.name, limit.most);
        *self.failure.borrow_mut() = Some(words);
        false
    }

    /// Adds the reserve to the pool's size after a long wait, and removes it when no client waits.
    pub fn adjust_reserve(self: &Rc<Self>, shard: &Rc<ShardState>) {
        let config = shard.config();
        let Some(database) = config.database(&self.key.database) else {
            return;
        };
        let now_s = shard.now_s();
        let waited_s = self
            .machine
            .borrow()
            .oldest_wait_s()
            .map_or(0.0, |since_s| now_s - since_s);
        let (_, reserve) = config.pool_size_for(&database, &self.key.user);
        let had = self.in_reserve.get();
        let has = reserve > 0 && (waited_s >= RESERVE_AFTER_S || (had && waited_s > 0.0));
        if self.in_reserve.replace(has) == has {
            return;
        }
        let mut limits = pool_limits(&database, &self.key.user, shard);
        if has {
            limits.size += shard.shards.share_of_limit(reserve);
        }
        let acts = self.machine.borrow_mut().set_limits(limits, now_s);
        self.apply_actions(shard, acts);
    }
}
