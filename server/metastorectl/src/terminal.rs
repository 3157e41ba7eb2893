//! Password prompts, stdin and stdout.

use std::ffi::OsString;
use std::io::{BufRead, Read, Write};
use std::os::unix::ffi::OsStringExt;

use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};

use crate::failure::Failure;

/// Prompts for a password with echo turned off.
///
/// # Errors
/// A [`Failure`] if stdin ends or cannot be read.
pub fn prompt_password(prompt: &str) -> Result<String, Failure> {
    eprint!("{prompt}");
    let stdin = std::io::stdin();
    let original = tcgetattr(&stdin).ok();
    if let Some(original) = &original {
        let mut no_echo = original.clone();
        no_echo.local_modes.remove(LocalModes::ECHO);
        // This fails only if stdin is no longer a terminal, and then there is no echo.
        let _ = tcsetattr(&stdin, OptionalActions::Flush, &no_echo);
    }
    let read = read_line();
    if let Some(original) = &original {
        let _ = tcsetattr(&stdin, OptionalActions::Flush, original);
        eprintln!();
    }
    match read {
        Ok(line) if line.is_empty() => Err(Failure::error("EOF")),
        Ok(line) => Ok(line.trim_end_matches(['\r', '\n']).to_owned()),
        Err(error) => Err(Failure::error(error.to_string())),
    }
}

/// Prompts twice for a new password.
///
/// # Errors
/// A [`Failure`] if the password is empty, or the confirmation differs.
pub fn prompt_new_password(user: &str) -> Result<String, Failure> {
    let read_password = |prompt: String| {
        prompt_password(&prompt).map_err(|failure| {
            Failure::bad_args(format!("failed to ask password: {}", failure.message))
        })
    };
    let password = read_password(format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    let confirmation = read_password(format!("Type password of {user} again for confirmation: "))?;
    if password != confirmation {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(password)
}

/// Reads a line of stdin, which may be a file that begins with a byte order mark.
fn read_line() -> std::io::Result<String> {
    let mut line = Vec::new();
    std::io::stdin().lock().read_until(b'\n', &mut line)?;
    metastore_cli::text_file::decode(&line)
}

/// Reads the first word of stdin.
///
/// # Errors
/// A [`Failure`] if stdin cannot be read, or its first line is not valid UTF-8.
pub fn read_word() -> Result<String, Failure> {
    let line = read_line();
    let line =
        line.map_err(|error| Failure::error(format!("cannot read standard input: {error}")))?;
    Ok(line.split_whitespace().next().unwrap_or("").to_owned())
}

/// Returns the argument, or else all of stdin. `None` if stdin is empty or unreadable.
pub fn argument_or_stdin(argument: Option<&OsString>) -> Option<Vec<u8>> {
    if let Some(argument) = argument {
        return Some(argument.clone().into_vec());
    }
    let mut input = Vec::new();
    let length = std::io::stdin().lock().read_to_end(&mut input).ok()?;
    (length > 0).then_some(input)
}

/// Writes to stdout. Exits quietly on a broken pipe.
pub fn write_stdout(text: &[u8]) {
    let mut stdout = std::io::stdout().lock();
    if stdout
        .write_all(text)
        .and_then(|()| stdout.flush())
        .is_err()
    {
        std::process::exit(1);
    }
}

/// Writes a line to stdout.
pub fn print_line(line: impl AsRef<[u8]>) {
    write_stdout(&[line.as_ref(), b"\n"].concat());
}
