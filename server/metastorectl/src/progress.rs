//! Progress indicators on stderr. They are drawn only on a terminal, and cleared when they are
//! dropped.

use std::borrow::Cow;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Returns a spinner, for work of unknown size.
pub fn spinner(message: impl Into<Cow<'static, str>>) -> ProgressBar {
    let spinner = with_template("{spinner} {msg} ({elapsed})").with_message(message);
    spinner.enable_steady_tick(Duration::from_millis(200));
    spinner
}

/// Returns a bar that counts bytes.
pub fn bytes() -> ProgressBar {
    with_template("{bar:40} {bytes} of {total_bytes}")
}

fn with_template(template: &str) -> ProgressBar {
    let style = ProgressStyle::with_template(template).expect("the template is valid");
    ProgressBar::no_length().with_style(style)
}
