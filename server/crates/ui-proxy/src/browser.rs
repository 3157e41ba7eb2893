//! Opens the user's browser.

use std::io::{self, Write};
use std::process::Stdio;

use tempfile::NamedTempFile;
use tokio::process::Command;

/// Without one of these, `xdg-open` would start a text browser, which cannot run the web UI.
const DESKTOP_VARIABLES: [&str; 3] = ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"];

/// Opens `url` through a file that redirects to it, and that only this user can read. The URL must
/// not be an argument, because every user can read the arguments of a process.
///
/// The file is deleted when the result is dropped.
pub fn open(url: &str) -> io::Result<NamedTempFile> {
    let is_set = |name: &&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    let opener = if cfg!(target_os = "macos") {
        "open"
    } else if DESKTOP_VARIABLES.iter().any(is_set) {
        "xdg-open"
    } else {
        return Err(io::Error::other("there is no desktop"));
    };

    let mut file = tempfile::Builder::new()
        .prefix("metastore-ui-")
        .suffix(".html")
        .tempfile()?;
    writeln!(
        file,
        r#"<!doctype html><meta http-equiv="refresh" content="0; url={url}">"#
    )?;

    // The browser gets its own process group, so that Ctrl-C does not close it.
    Command::new(opener)
        .arg(file.path())
        .env_remove("ETCDCTL_USER")
        .env_remove("ETCDCTL_PASSWORD")
        .env_remove("ETCDCTL_AUTH_JWT_TOKEN")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()?;
    Ok(file)
}
