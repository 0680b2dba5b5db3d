//! Wakes tasks in an order that the seed alone decides.
//!
//! tokio's `watch` wakes its receivers in a random order, and hash maps drop their values in one. So the
//! tasks that one step of a program wakes are collected, and woken afterwards in the order in which they were
//! started.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Wake, Waker};

use parking_lot::Mutex;

/// The wakes of one program.
#[derive(Clone, Default)]
pub(super) struct Wakes(Arc<Mutex<Gathered>>);

#[derive(Default)]
struct Gathered {
    tasks: u64,
    /// How many nested steps are in progress.
    depth: u32,
    woken: BTreeMap<u64, Waker>,
}

struct Ordered {
    wakes: std::sync::Weak<Mutex<Gathered>>,
    number: u64,
    task: Waker,
}

impl Wakes {
    /// Wraps `task`, which is tokio's waker for a task.
    pub(super) fn waker(&self, task: &Waker) -> Waker {
        let mut gathered = self.0.lock();
        gathered.tasks += 1;
        Arc::new(Ordered { wakes: Arc::downgrade(&self.0), number: gathered.tasks, task: task.clone() })
            .into()
    }

    /// Runs `step`, and then wakes what it has woken.
    pub(super) fn gather<T>(&self, step: impl FnOnce() -> T) -> T {
        struct End<'a>(&'a Wakes);
        impl Drop for End<'_> {
            fn drop(&mut self) {
                let mut gathered = self.0.0.lock();
                gathered.depth -= 1;
                if gathered.depth == 0 && !gathered.woken.is_empty() {
                    let woken = std::mem::take(&mut gathered.woken);
                    drop(gathered);
                    woken.into_values().for_each(Waker::wake);
                }
            }
        }
        self.0.lock().depth += 1;
        let _end = End(self);
        step()
    }
}

impl Wake for Ordered {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if let Some(wakes) = self.wakes.upgrade()
            && let mut gathered = wakes.lock()
            && gathered.depth > 0
        {
            gathered.woken.insert(self.number, self.task.clone());
            return;
        }
        self.task.wake_by_ref();
    }
}
