//! The primary and the standbys, as the cluster reports them. The proxy never guesses them.
//!
//! Rules
//! - Updates are ordered by (life, term, revision). An older update is ignored, whatever its
//!   source.
//! - A term has one leader (I1), so an update that names another leader for the same term is
//!   ignored.
//! - An update with the same revision may change only the standbys. Lag grows and standbys fall
//!   silent without a new revision, especially while etcd does not answer.
//! - A cluster that is rebuilt after a total loss counts its terms from one again, in a new life.

/// A node's number in the cluster's list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeId(pub u32);

/// A position in the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Lsn(pub u64);

/// A standby and its lag.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Standby {
    pub node: NodeId,
    /// The replication lag, in seconds.
    pub lag_s: f64,
    /// The standby has replayed at least this much WAL.
    pub replayed: Lsn,
}

/// The cluster's topology. An update has the same form as the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Topology {
    /// How often the cluster has been rebuilt since the proxy first saw it.
    pub life: u64,
    pub term: u64,
    /// Orders the updates within one term (etcd's revision).
    pub revision: u64,
    /// The node that accepts writes, if there is one.
    pub primary: Option<NodeId>,
    pub standbys: Vec<Standby>,
    /// The primary's permission has ended: it must not be used even if it answers.
    pub fenced: bool,
    /// A planned stop of the primary is near. Open transactions may finish, and new ones wait for
    /// the next primary.
    pub parting: bool,
}

/// What an update has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopologyChange {
    /// The update is old, or names a second leader for a known term.
    Ignored,
    /// The lags or the standbys have changed, or the primary is back in the same term.
    Updated,
    /// The primary of this term must not be used any more.
    PrimaryGone,
    /// A new term has begun. Every connection to the old primary must be closed.
    NewTerm,
}

impl Topology {
    /// Applies an update, unless it is outdated.
    pub fn apply_update(&mut self, news: Self) -> TopologyChange {
        let place = |one: &Self| (one.life, one.term, one.revision);
        let (known, told) = (place(self), place(&news));
        if told < known {
            return TopologyChange::Ignored;
        }
        if told == known && *self != Self::default() {
            return self.update_standbys(news.standbys);
        }
        if (news.life, news.term) > (self.life, self.term) {
            *self = news;
            return TopologyChange::NewTerm;
        }
        let another = self.primary.zip(news.primary).is_some_and(|(old, new)| old != new);
        if another {
            return TopologyChange::Ignored;
        }
        let gone = self.writable_node().is_some() && news.writable_node().is_none();
        *self = news;
        if gone {
            TopologyChange::PrimaryGone
        } else {
            TopologyChange::Updated
        }
    }

    /// Updates the standbys within the same revision.
    fn update_standbys(&mut self, standbys: Vec<Standby>) -> TopologyChange {
        if standbys == self.standbys {
            return TopologyChange::Ignored;
        }
        self.standbys = standbys;
        TopologyChange::Updated
    }

    /// The node that accepts writes now.
    pub fn writable_node(&self) -> Option<NodeId> {
        self.primary.filter(|_| !self.fenced)
    }

    /// The node on which a new transaction may write.
    pub fn serving_primary(&self) -> Option<NodeId> {
        self.writable_node().filter(|_| !self.parting)
    }

    /// Marks the primary as unusable until the next update, because it has refused a write (25006).
    /// Returns whether this changed anything.
    ///
    /// `term` is the term of the refused session. A session of an older term proves nothing.
    pub fn mark_primary_unusable(&mut self, term: u64) -> bool {
        let doubted = term == self.term && self.writable_node().is_some();
        self.fenced |= doubted;
        doubted
    }

    pub fn is_standby(&self, node: NodeId) -> bool {
        self.standbys.iter().any(|standby| standby.node == node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn news(term: u64, revision: u64, primary: Option<u32>) -> Topology {
        Topology {
            term,
            revision,
            primary: primary.map(NodeId),
            ..Topology::default()
        }
    }

    #[test]
    fn old_news_change_nothing() {
        let mut known = news(5, 9, Some(1));
        assert_eq!(known.apply_update(news(4, 99, Some(2))), TopologyChange::Ignored);
        assert_eq!(known.apply_update(news(5, 9, None)), TopologyChange::Ignored);
        assert_eq!(known.writable_node(), Some(NodeId(1)));
    }

    #[test]
    fn data_grow_old_within_one_revision_and_nobody_becomes_or_stops_being_the_primary() {
        let standby = |lag_s| Standby {
            node: NodeId(2),
            lag_s,
            replayed: Lsn(7),
        };
        let told = |lag_s, primary| Topology {
            standbys: vec![standby(lag_s)],
            ..news(5, 9, primary)
        };
        let mut known = told(0.0, Some(1));
        assert_eq!(known.apply_update(told(60.0, None)), TopologyChange::Updated);
        assert_eq!(known.standbys, [standby(60.0)]);
        assert_eq!(known.writable_node(), Some(NodeId(1)));
        assert_eq!(known.apply_update(told(60.0, Some(1))), TopologyChange::Ignored);
        assert_eq!(known.apply_update(news(5, 9, Some(1))), TopologyChange::Updated);
        assert!(!known.is_standby(NodeId(2)), "it has said nothing for too long");
    }

    #[test]
    fn a_term_has_one_leader() {
        let mut known = news(5, 1, Some(1));
        assert_eq!(known.apply_update(news(5, 2, Some(2))), TopologyChange::Ignored);
        assert_eq!(known.apply_update(news(6, 3, Some(2))), TopologyChange::NewTerm);
        assert_eq!(known.writable_node(), Some(NodeId(2)));
    }

    #[test]
    fn a_fenced_primary_is_gone_until_the_news_say_otherwise() {
        let mut known = news(5, 1, Some(1));
        let fenced = Topology {
            fenced: true,
            ..news(5, 2, Some(1))
        };
        assert_eq!(known.apply_update(fenced), TopologyChange::PrimaryGone);
        assert_eq!(known.writable_node(), None);
        assert_eq!(known.apply_update(news(5, 3, Some(1))), TopologyChange::Updated);
        assert_eq!(known.writable_node(), Some(NodeId(1)));
    }

    #[test]
    fn a_primary_that_parts_is_the_primary_still_and_serves_nobody_new() {
        let mut known = news(5, 1, Some(1));
        let parting = Topology {
            parting: true,
            ..news(5, 2, Some(1))
        };
        assert_eq!(known.apply_update(parting), TopologyChange::Updated);
        assert_eq!(known.writable_node(), Some(NodeId(1)));
        assert_eq!(known.serving_primary(), None);
        assert_eq!(known.apply_update(news(5, 3, Some(1))), TopologyChange::Updated);
        assert_eq!(known.serving_primary(), Some(NodeId(1)), "it stayed");
    }

    #[test]
    fn pitfall_52_a_primary_that_refuses_writes_is_doubted_until_there_are_news() {
        let mut known = news(5, 1, Some(1));
        assert!(
            !known.mark_primary_unusable(4),
            "a session of an older term proves nothing"
        );
        assert!(known.mark_primary_unusable(5));
        assert_eq!(known.writable_node(), None);
        assert!(!known.mark_primary_unusable(5), "already doubted");
        assert_eq!(known.apply_update(news(6, 2, Some(2))), TopologyChange::NewTerm);
        assert_eq!(known.writable_node(), Some(NodeId(2)));
    }

    #[test]
    fn a_cluster_that_has_begun_anew_counts_from_one_and_is_heard() {
        let mut known = news(7, 900, Some(1));
        assert_eq!(known.apply_update(news(1, 30, Some(2))), TopologyChange::Ignored);
        let anew = Topology {
            life: 1,
            ..news(1, 30, Some(2))
        };
        assert_eq!(known.apply_update(anew), TopologyChange::NewTerm);
        assert_eq!(known.writable_node(), Some(NodeId(2)));
        assert_eq!(known.apply_update(news(8, 901, Some(1))), TopologyChange::Ignored);
    }
}
