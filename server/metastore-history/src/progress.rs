//! Shows on stderr that a slow step is still running.

use std::io::Write;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

const INITIAL_DELAY: Duration = Duration::from_secs(2);
const INTERVAL: Duration = Duration::from_secs(5);

/// Prints a line periodically until it is dropped. A fast step prints nothing.
pub struct ProgressReporter(JoinHandle<()>);

impl ProgressReporter {
    /// `describe` returns the current state of the step, such as "Writing a.db: 12 MB".
    pub fn start(describe: impl Fn() -> String + Send + 'static) -> Self {
        let started = Instant::now();
        Self(tokio::spawn(async move {
            sleep(INITIAL_DELAY).await;
            loop {
                let seconds = started.elapsed().as_secs();
                let _ = writeln!(std::io::stderr(), "{} ({seconds} s)", describe());
                sleep(INTERVAL).await;
            }
        }))
    }

    pub fn with_message(step: &'static str) -> Self {
        Self::start(move || step.to_owned())
    }
}

impl Drop for ProgressReporter {
    fn drop(&mut self) {
        self.0.abort();
    }
}
