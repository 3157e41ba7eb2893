//! Progress indicators on stderr. They are drawn only on a terminal, and cleared when they are
//! dropped.

use std::io::{self, IsTerminal};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a spinner, for work of unknown size.
pub(super) fn spinner(message: &'static str) -> ProgressBar {
    let spinner = ProgressBar::no_length().with_style(style("{spinner} {msg} ({elapsed})"));
    spinner.set_message(message);
    spinner.enable_steady_tick(Duration::from_millis(200));
    spinner
}

/// Shows a spinner while `work` is running.
pub(super) fn spin<T>(message: &'static str, work: impl FnOnce() -> T) -> T {
    let _spinner = spinner(message);
    work()
}

/// Returns a progress bar that counts up to `total` bytes.
pub(super) fn bytes(total: u64) -> ProgressBar {
    ProgressBar::new(total).with_style(style("{bar:40} {bytes} of {total_bytes}"))
}

/// Returns stderr with its current line cleared, so that a log line does not mix with an indicator.
pub(super) fn clear_line() -> io::Stderr {
    if io::stderr().is_terminal() {
        eprint!("\r\x1b[K");
    }
    io::stderr()
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the template is valid")
}
