//! Passing work from one runtime to another, with one change of threads for each batch.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use parking_lot::Mutex;
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    task::yield_now,
};

/// Handles items in order on the runtime on which it was created.
///
/// Waking a task of another runtime costs a system call, and often a context switch. The items that
/// one task passes in one turn share that cost.
pub(crate) struct Handover<T> {
    home: Handle,
    handle: Box<dyn Fn(T) + Send + Sync>,
    /// The waiting items. It is `Some` while a task is responsible for them.
    queue: Mutex<Option<Vec<T>>>,
}

impl<T: Send + 'static> Handover<T> {
    pub(crate) fn new(home: Handle, handle: impl Fn(T) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { home, handle: Box::new(handle), queue: Mutex::default() })
    }

    /// Handles an item after the earlier ones. On the home runtime, that is usually at once.
    pub(crate) fn pass(self: &Arc<Self>, item: T) {
        let mut queue = self.queue.lock();
        if let Some(queue) = &mut *queue {
            return queue.push(item);
        }
        let is_other = |it: &Handle| {
            it.id() != self.home.id() && it.runtime_flavor() == RuntimeFlavor::MultiThread
        };
        let Some(other) = Handle::try_current().ok().filter(is_other) else {
            drop(queue);
            let _entered = self.home.enter();
            return (self.handle)(item);
        };
        *queue = Some(vec![item]);
        drop(queue);
        // This task runs when the caller's turn has ended.
        let start = Start(self.clone());
        other.spawn(async { drop(start) });
    }

    async fn drain(self: Arc<Self>) {
        loop {
            let items = {
                let mut queue = self.queue.lock();
                queue.take_if(|items| items.is_empty());
                queue.as_mut().map(mem::take)
            };
            let Some(items) = items else { return };
            for item in items {
                // The panic is logged, and the later items must not be lost with it.
                let _ = catch_unwind(AssertUnwindSafe(|| (self.handle)(item)));
            }
            if self.queue.lock().as_ref().is_some_and(|items| !items.is_empty()) {
                yield_now().await;
            }
        }
    }
}

/// Starts the draining when it is dropped, which also happens if its runtime ends first.
struct Start<T: Send + 'static>(Arc<Handover<T>>);

impl<T: Send + 'static> Drop for Start<T> {
    fn drop(&mut self) {
        self.0.home.spawn(self.0.clone().drain());
    }
}

#[cfg(test)]
mod tests {
    use tokio::{runtime::Builder, sync::mpsc::unbounded_channel};

    use super::*;

    #[tokio::test]
    async fn items_of_another_runtime_arrive_in_order_despite_a_panic() {
        let (home, (sender, mut handled)) = (std::thread::current().id(), unbounded_channel());
        let handover = Handover::new(Handle::current(), move |item: u32| {
            assert_ne!(item, 7, "this item fails");
            sender.send((item, std::thread::current().id())).unwrap();
        });
        handover.pass(0);
        assert_eq!(handled.try_recv(), Ok((0, home)));
        let other = Builder::new_multi_thread().worker_threads(2).build().unwrap();
        other.spawn(async move {
            for item in 1..10_000 {
                handover.pass(item);
                tokio::task::consume_budget().await;
            }
        });
        for item in (1..10_000).filter(|it| *it != 7) {
            assert_eq!(handled.recv().await, Some((item, home)));
        }
        other.shutdown_background();
    }
}
