//! Fuzzes option parsing. The first byte selects a command line with environment variables, or a
//! configuration file.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    match input.split_first() {
        Some((b'-' | b'E', _)) => metastore_options::fuzzing::command_line(input),
        Some(_) => metastore_options::fuzzing::file(input),
        None => {}
    }
});
