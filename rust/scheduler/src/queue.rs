//! Gives the rules the time, and wakes each request when they have a verdict for it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use flightmode_scheduler::rules::{Arrival, Id, Report, Scheduler, TICK_S, Verdict};
use tokio::sync::{Notify, oneshot};

pub struct Queue {
    began: Instant,
    scheduler: RefCell<Scheduler>,
    waiters: RefCell<HashMap<Id, oneshot::Sender<Verdict>>>,
    arrived: Notify,
}

impl Queue {
    pub fn new(safe_load: usize) -> Rc<Self> {
        let scheduler = RefCell::new(Scheduler::new(safe_load));
        let began = Instant::now();
        Rc::new(Self {
            began,
            scheduler,
            waiters: RefCell::default(),
            arrived: Notify::new(),
        })
    }

    pub fn join(self: &Rc<Self>, arrival: &Arrival) -> (Ticket, oneshot::Receiver<Verdict>) {
        let (waiter, verdict) = oneshot::channel();
        let id = self.apply(|scheduler, now_s| {
            if scheduler.is_idle() {
                self.arrived.notify_one();
            }
            let id = scheduler.arrive(now_s, arrival);
            self.waiters.borrow_mut().insert(id, waiter);
            id
        });
        (
            Ticket {
                queue: self.clone(),
                id,
            },
            verdict,
        )
    }

    pub fn hold(&self, duration: Duration) {
        self.apply(|scheduler, now_s| scheduler.hold(now_s, duration.as_secs_f64()));
    }

    pub fn safe_load(&self) -> usize {
        self.scheduler.borrow().safe_load()
    }

    pub fn report(&self) -> Report {
        self.apply(|scheduler, now_s| scheduler.report(now_s))
    }

    /// Runs for ever, but wakes only while a request is open.
    pub async fn keep_ticking(self: Rc<Self>) {
        loop {
            if self.scheduler.borrow().is_idle() {
                self.arrived.notified().await;
            }
            tokio::time::sleep(Duration::from_secs_f64(TICK_S)).await;
            self.apply(Scheduler::tick);
        }
    }

    fn apply<T>(&self, call: impl FnOnce(&mut Scheduler, f64) -> T) -> T {
        let mut scheduler = self.scheduler.borrow_mut();
        let result = call(&mut scheduler, self.began.elapsed().as_secs_f64());
        for (id, verdict) in scheduler.take_verdicts() {
            if let Some(waiter) = self.waiters.borrow_mut().remove(&id) {
                // If nobody listens, the ticket is about to be dropped.
                let _ = waiter.send(verdict);
            }
        }
        result
    }
}

/// A request's place in the queue, and then its slot.  Dropping it frees either.
pub struct Ticket {
    queue: Rc<Queue>,
    id: Id,
}

impl Ticket {
    pub fn note_answer(&self) {
        self.queue.apply(|scheduler, now_s| scheduler.answer(now_s, self.id));
    }

    /// Notes that the client has left, and returns how much longer the request would usually run.
    pub fn note_disconnect(&self) -> Duration {
        self.queue.apply(|scheduler, now_s| {
            scheduler.leave(now_s, self.id);
            Duration::from_secs_f64(scheduler.estimate_remaining_s(now_s, self.id))
        })
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.queue.waiters.borrow_mut().remove(&self.id);
        self.queue.apply(|scheduler, now_s| scheduler.end(now_s, self.id));
    }
}
