//! The number of live tasks in this process's runtimes.

use parking_lot::Mutex;
use tokio::runtime::Handle;

use super::families::Families;

/// The registered runtimes. There are a few, and they live as long as the process.
static RUNTIMES: Mutex<Vec<Handle>> = Mutex::new(Vec::new());

/// Includes a runtime's tasks in the count.
pub fn register(runtime: &tokio::runtime::Runtime) {
    RUNTIMES.lock().push(runtime.handle().clone());
}

/// Adds the task count.
pub fn collect(families: &mut Families) {
    let tasks: usize = RUNTIMES
        .lock()
        .iter()
        .map(|runtime| runtime.metrics().num_alive_tasks())
        .sum();
    families.add("go_goroutines", tasks as f64);
}
