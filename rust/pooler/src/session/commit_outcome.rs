//! Tells `replay` which requests commit, and tells the client an outcome that it has found.

use flightmode_wire::server::TxStatus;

use super::{ClassifiedSql, Effect, FastRequest, LossAction, RerunBudget, Session, StatementKind};
use crate::hold::{ClientActivity, on_committed_unanswered, on_not_committed, on_overdue};
use crate::replay::commit::CommitKind;
use crate::replay::{ISOLATION, SETTING, forbids_replay, keeps_snapshot};

impl Session {
    /// Whether another server could take the place of this client's.
    pub fn can_change_server(&self) -> bool {
        self.pins.is_empty() && self.listening.is_none() && !self.lacks_settings()
    }

    /// Whether the client has opted out of replays for its whole session.
    pub fn forbids_replay(&self) -> bool {
        let value = self.settings.shared_values().get(SETTING.as_bytes());
        value.is_some_and(|value| forbids_replay(value))
    }

    /// Whether the client has made REPEATABLE READ or SERIALIZABLE its default. `None` if it has
    /// set no level.
    pub fn keeps_snapshots(&self) -> Option<bool> {
        let level = self.settings.shared_values().get(ISOLATION.as_bytes());
        level.map(|level| keeps_snapshot(level))
    }

    /// What the client is doing, for the table in `hold`.
    pub fn activity(&self) -> ClientActivity {
        if self.replies.can_release_server() || self.has_only_prepared() {
            ClientActivity::Between
        } else {
            self.unit.activity()
        }
    }

    /// How the messages in flight commit, if they are one whole request that commits at most once.
    pub fn commit_kind(&self) -> Option<CommitKind> {
        let is_one = self.replies.pending_ready_count() == 1 && !self.replies.is_in_group();
        // Outside a block, a CALL or DO that has already ended may have committed by itself.
        let may_have_committed = self.has_run_early && self.replies.tx_status() == TxStatus::Idle;
        let is_plain = is_one && self.opened.is_none() && !may_have_committed;
        let texts = self.running.iter().map(|running| &*running.text);
        is_plain
            .then(|| self.find_commit_kind(texts, self.unit.effect()))
            .flatten()
    }

    /// Like `commit_kind`, for a request on the fast path.
    pub fn round_commit_kind(&self, round: &FastRequest) -> Option<CommitKind> {
        self.find_commit_kind(std::iter::once(&*round.text), round.text.effect())
    }

    fn find_commit_kind<'a>(
        &self,
        mut texts: impl Iterator<Item = &'a ClassifiedSql>,
        effect: Effect,
    ) -> Option<CommitKind> {
        match self.replies.tx_status() {
            TxStatus::Open => {
                let only = (texts.next()?, texts.next());
                let ([one], None) = (&only.0.statements[..], only.1) else {
                    return None;
                };
                (one.said == StatementKind::Commit && !one.chains).then_some(CommitKind::Commit)
            }
            TxStatus::Idle => {
                (effect == Effect::MayWrite && texts.all(|text| text.is_data)).then_some(CommitKind::Alone)
            }
            TxStatus::Failed => None,
        }
    }

    /// Like `on_server_lost`, when the commit in flight provably has not happened.
    pub fn on_not_committed(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_not_committed, false, budget)
    }

    /// Like `on_server_lost`, when the proxy gives up a request that outlasts `query_s`.
    pub fn on_overdue(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_overdue, false, budget)
    }

    /// Like `on_server_lost`, when the statement in flight has committed and its answer is lost.
    pub fn on_committed_unanswered(&mut self, budget: &mut RerunBudget) -> LossAction {
        self.decide_after_loss(on_committed_unanswered, false, budget)
    }
}
