//! Updates a session when one of its statements completes (`CommandComplete`).

use flightmode_wire::server::TxStatus;

use super::{Deallocated, ENCODING, PinSet, RequestKind, Session};
use crate::invalidation::Invalidation;
use crate::listen_client::ListenState;
use crate::startup_parameters::{DATE_STYLE, is_reported_as, predict_reported_value};
use crate::statement::{Pin, Statement, StatementKind};

impl Session {
    /// Completes the current statement, with this command tag.
    pub(super) fn on_command_tag(&mut self, tag: &[u8]) -> Option<Deallocated> {
        let running = self.running.front_mut();
        let done = running.and_then(|running| {
            let is_query = running.step == RequestKind::Query;
            // Most statements do not affect the session, and are not copied.
            let done = running.pop().filter(|done| done.said != StatementKind::Other);
            let done = done.cloned();
            // A simple query's last tag comes after its commit (`exec_simple_query`).
            self.has_ended = is_query && running.remaining().is_empty();
            done
        });
        done.and_then(|done| self.on_statement_done(done, tag))
    }

    pub(super) fn on_statement_done(&mut self, done: Statement, tag: &[u8]) -> Option<Deallocated> {
        match done.said {
            // Outside a transaction block, the server warns, sends this tag, and commits.
            StatementKind::PrepareTransaction if tag == b"ROLLBACK" && self.replies.tx_status() != TxStatus::Failed => {
                self.on_committed();
            }
            // COMMIT of a failed transaction is a ROLLBACK, and its tag says so.
            StatementKind::Commit | StatementKind::Rollback | StatementKind::PrepareTransaction => {
                if tag == b"ROLLBACK" {
                    self.on_rolled_back();
                } else {
                    self.on_committed();
                }
                self.failed = false;
                self.opened = Some(done.chains);
                self.has_ended = true;
            }
            StatementKind::Savepoint(name) => {
                self.settings.add_savepoint(&name);
                self.update_listen_state(|listening| listening.add_savepoint(&name));
            }
            StatementKind::RollbackTo(name) => {
                self.settings.rollback_to(&name);
                self.update_listen_state(|listening| listening.rollback_to(&name));
                // The proxy does not record which unpins came after the savepoint, so all pins
                // stay.
                self.unpinned = PinSet::default();
            }
            StatementKind::Release(name) => {
                self.settings.release_savepoint(&name);
                self.update_listen_state(|listening| listening.release_savepoint(&name));
            }
            said @ (StatementKind::Set { .. } | StatementKind::SetLocal { .. }) => {
                self.on_set(said);
            }
            StatementKind::SetConfig(calls) => self.on_set_config(&calls),
            StatementKind::SetLocalUnseen => self.settings.set_unknown_local(),
            StatementKind::Sets(all) => {
                for said in all {
                    self.on_set(said);
                }
            }
            StatementKind::ResetAll => self.settings.reset_all(),
            StatementKind::Pins(pin) => {
                // This statement overrides an earlier one that would end the same pin.
                self.unpinned.remove(pin);
            }
            StatementKind::Unpins(Pin::Temporary) => self.unpinned.insert(Pin::Temporary),
            StatementKind::Listen(channel) => {
                self.unpinned.remove(Pin::Listen);
                self.update_listen_state(|listening| listening.listen(channel));
            }
            StatementKind::Unlisten(Some(channel)) => {
                self.update_listen_state(|listening| listening.unlisten(channel));
            }
            StatementKind::Unlisten(None) => {
                self.unpinned.insert(Pin::Listen);
                self.update_listen_state(ListenState::unlisten_all);
            }
            // No ROLLBACK brings back a lock or a cursor.
            StatementKind::Unpins(pin) => self.unpin(pin),
            StatementKind::MayUnpin(pin) => {
                self.schedule_pin_check(pin);
                if pin == Pin::Temporary {
                    self.touched.get_or_insert_default().add(&Invalidation::Plans);
                }
            }
            StatementKind::Touches(touch @ (Invalidation::Plans | Invalidation::Settings)) => {
                self.touched.get_or_insert_default().add(&touch);
            }
            StatementKind::Deallocate(name) => {
                let Some(name) = name else {
                    return Some(self.forget_statements());
                };
                self.statements.remove(&name);
                self.schedule_pin_check(Pin::SqlPrepare);
                return Some(Deallocated::One(name));
            }
            StatementKind::DiscardAll => {
                self.settings.discard_all();
                self.unpinned.extend(self.pins);
                self.portals.clear();
                self.update_listen_state(ListenState::unlisten_all);
                return Some(self.forget_statements());
            }
            StatementKind::Begin => self.opened = Some(true),
            StatementKind::SetTransaction
            | StatementKind::Touches(Invalidation::Database(_))
            | StatementKind::Notify
            | StatementKind::Other => (),
        }
        None
    }

    /// Records a setting that the server has changed, or pins the client if no other server could
    /// be given the same value.
    pub(super) fn on_set(&mut self, said: StatementKind) {
        let (name, value, is_local) = match said {
            StatementKind::Set { name, value } => (name, value, false),
            StatementKind::SetLocal { name, value } => (name, value, true),
            StatementKind::Pins(_) => return self.pin_for_setting(),
            _ => return,
        };
        let value = value.map(|value| self.complete_date_style(&name, value));
        if let (ENCODING, Some(encoding)) = (name.as_slice(), &value) {
            self.on_encoding(encoding);
        }
        if is_local {
            return self.settings.set_local(&name, value.as_deref());
        }
        // The proxy repeats a value as a quoted literal, in the client's encoding of that moment.
        let knows_encoding =
            self.reading.is_possible && !self.has_changed_encoding && !self.settings.has_unknown_locals();
        if !knows_encoding && value.as_ref().is_some_and(|value| !value.is_ascii()) {
            self.pin_for_setting();
        }
        self.settings.set(&name, value.as_deref());
    }

    /// Notes the client's encoding. If it changes, the recorded bytes of a value that is not ASCII
    /// would be another text on the next server, so the client is pinned.
    pub(super) fn on_encoding(&mut self, encoding: &[u8]) {
        if !is_reported_as(&self.reported, ENCODING, encoding) {
            self.has_changed_encoding = true;
            if self.settings.depends_on_encoding() {
                self.pin_for_setting();
            }
        }
    }

    /// Pins the client because of a statement that has already run.
    fn pin_for_setting(&mut self) {
        self.pins.insert(Pin::Setting);
        // Neither an earlier DISCARD ALL nor a later statement that is skipped may remove this pin.
        self.unpinned.remove(Pin::Setting);
        for running in &mut self.running {
            running.pins.remove(Pin::Setting);
        }
    }

    /// Completes a partial `DateStyle`. `SET DateStyle = 'SQL'` keeps the previous order of day and
    /// month, and the next server may have another order.
    fn complete_date_style(&self, name: &[u8], value: Vec<u8>) -> Vec<u8> {
        if name != DATE_STYLE {
            return value;
        }
        let held = self.settings.effective_value(name);
        let told = self.told.client_values().get(&b"DateStyle"[..]).map(Vec::as_slice);
        let mut before = held.into_iter().chain(told);
        let full = before.find_map(|said| predict_reported_value(name, &value, said));
        full.unwrap_or(value)
    }

    pub(super) fn on_committed(&mut self) {
        self.settings.commit();
        self.forget_replaced();
        self.update_listen_state(ListenState::commit);
        for pin in std::mem::take(&mut self.unpinned).iter() {
            self.unpin(pin);
        }
    }

    pub(super) fn on_rolled_back(&mut self) {
        self.settings.rollback();
        self.update_listen_state(ListenState::rollback);
        self.unpinned = PinSet::default();
    }

    fn forget_statements(&mut self) -> Deallocated {
        self.statements.clear_named();
        self.unpin(Pin::SqlPrepare);
        Deallocated::All
    }
}
