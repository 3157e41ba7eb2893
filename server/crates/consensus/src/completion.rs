//! Oneshot channels with batched cross-thread wakeups.
//!
//! Waking a task on another thread costs a system call and a context switch, and tasks woken one at
//! a time also write to their sockets one at a time. So a sender does not wake the receiver
//! directly. It puts the waker in the [`Mailbox`] of the receiver's thread. That thread is woken
//! once per batch and then wakes its own tasks.
//!
//! ```text
//! apply thread ── Batch: response, response, response ──> Mailbox ── one wake-up ──> client thread ──> tasks
//! ```

use std::cell::RefCell;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;

thread_local! {
    /// The mailbox of this thread's runtime.
    static MAILBOX: RefCell<Option<Arc<Mailbox>>> = const { RefCell::new(None) };
    /// Wakeups deferred while this thread holds a [`Batch`].
    static DEFERRED: RefCell<Deferred> = const { RefCell::new(Deferred { batches: 0, deliveries: Vec::new() }) };
}

struct Deferred {
    /// Live batches on this thread. Dropping the last one delivers the wakeups.
    batches: usize,
    deliveries: Vec<(Arc<Mailbox>, Waker)>,
}

/// A thread's queue of wakers whose responses are ready.
pub struct Mailbox {
    state: Mutex<MailboxState>,
}

#[derive(Default)]
struct MailboxState {
    ready: Vec<Waker>,
    /// The task that drains the mailbox, while it is parked.
    drain_task: Option<Waker>,
}

impl Mailbox {
    /// Installs a mailbox on this thread. Call it inside the thread's current-thread runtime.
    /// Channels created on this thread use the mailbox for as long as the runtime lives.
    pub fn install() {
        let mailbox = Arc::new(Self {
            state: Mutex::default(),
        });
        tokio::spawn(DrainTask {
            mailbox: mailbox.clone(),
            draining: Vec::new(),
        });
        MAILBOX.with(|current| *current.borrow_mut() = Some(mailbox));
    }

    fn current() -> Option<Arc<Self>> {
        MAILBOX.with(|current| current.borrow().clone())
    }

    fn deliver(&self, wakers: impl IntoIterator<Item = Waker>) {
        let drain_task = {
            let mut state = self.state.lock();
            state.ready.extend(wakers);
            state.drain_task.take()
        };
        if let Some(drain_task) = drain_task {
            drain_task.wake();
        }
    }
}

struct DrainTask {
    mailbox: Arc<Mailbox>,
    /// Swapped with the mailbox's buffer to avoid allocations.
    draining: Vec<Waker>,
}

impl Future for DrainTask {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = self.get_mut();
        {
            let mut state = this.mailbox.state.lock();
            std::mem::swap(&mut state.ready, &mut this.draining);
            state.drain_task = Some(context.waker().clone());
        }
        for waker in this.draining.drain(..) {
            waker.wake();
        }
        Poll::Pending
    }
}

/// A guard that defers the wakeups for all responses sent from this thread.
///
/// Do not block while holding a batch: no receiver is woken until the batch is dropped.
pub struct Batch(PhantomData<*const ()>);

impl Batch {
    /// Starts a batch.
    pub fn begin() -> Self {
        DEFERRED.with(|deferred| deferred.borrow_mut().batches += 1);
        Self(PhantomData)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        let mut deliveries = DEFERRED.with(|deferred| {
            let mut deferred = deferred.borrow_mut();
            deferred.batches -= 1;
            match deferred.batches {
                0 => std::mem::take(&mut deferred.deliveries),
                _ => Vec::new(),
            }
        });
        // Linear search is fine: there is only one mailbox per client thread.
        while let Some((mailbox, _)) = deliveries.first() {
            let mailbox = mailbox.clone();
            let is_same = |(other, _): &mut (Arc<Mailbox>, Waker)| Arc::ptr_eq(other, &mailbox);
            let wakers = deliveries.extract_if(.., is_same).map(|(_, waker)| waker);
            mailbox.deliver(wakers);
        }
    }
}

/// The sending half of a [`channel`].
///
/// If it is dropped without sending, the receiver gets [`Dropped`].
pub struct Sender<T> {
    slot: Option<Arc<Slot<T>>>,
    /// Released on completion, even if the receiver is gone.
    _permit: Option<OwnedSemaphorePermit>,
}

/// The receiving half of a [`channel`]. Await it for the response.
pub struct Receiver<T> {
    slot: Arc<Slot<T>>,
}

/// The sender was dropped without sending a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the request was dropped")]
pub struct Dropped;

struct Slot<T> {
    mailbox: Option<Arc<Mailbox>>,
    state: Mutex<SlotState<T>>,
}

struct SlotState<T> {
    response: Option<Result<T, Dropped>>,
    waker: Option<Waker>,
    abandoned: bool,
}

/// Creates a oneshot channel whose receiver is woken through this thread's mailbox.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    channel_with_permit(None)
}

/// Like [`channel`], but holds `permit` until the sender completes or is dropped.
pub fn channel_with_permit<T>(permit: Option<OwnedSemaphorePermit>) -> (Sender<T>, Receiver<T>) {
    let slot = Arc::new(Slot {
        mailbox: Mailbox::current(),
        state: Mutex::new(SlotState {
            response: None,
            waker: None,
            abandoned: false,
        }),
    });
    let sender = Sender {
        slot: Some(slot.clone()),
        _permit: permit,
    };
    (sender, Receiver { slot })
}

impl<T> Sender<T> {
    /// Sends the response. No effect if the receiver was dropped.
    pub fn send(mut self, response: T) {
        if let Some(slot) = self.slot.take() {
            slot.complete(Ok(response));
        }
    }

    /// Whether the receiver was dropped.
    pub fn is_abandoned(&self) -> bool {
        self.slot
            .as_ref()
            .is_none_or(|slot| slot.state.lock().abandoned)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            slot.complete(Err(Dropped));
        }
    }
}

impl<T> Slot<T> {
    fn complete(&self, response: Result<T, Dropped>) {
        let waker = {
            let mut state = self.state.lock();
            state.response = Some(response);
            state.waker.take()
        };
        let Some(waker) = waker else {
            // The receiver has not been polled yet, or was dropped.
            return;
        };
        let Some(mailbox) = &self.mailbox else {
            waker.wake();
            return;
        };
        let unbatched = DEFERRED.with(|deferred| {
            let mut deferred = deferred.borrow_mut();
            if deferred.batches == 0 {
                return Some(waker);
            }
            deferred.deliveries.push((mailbox.clone(), waker));
            None
        });
        if let Some(waker) = unbatched {
            mailbox.deliver([waker]);
        }
    }
}

impl<T> Future for Receiver<T> {
    type Output = Result<T, Dropped>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.slot.state.lock();
        if let Some(response) = state.response.take() {
            return Poll::Ready(response);
        }
        match &mut state.waker {
            Some(waker) => waker.clone_from(context.waker()),
            none => *none = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.slot.state.lock();
        state.abandoned = true;
        state.waker = None;
    }
}
