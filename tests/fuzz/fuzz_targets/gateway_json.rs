//! Request bodies for the JSON gateway. The first byte selects the message type.
#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    if let Some((message_type, body)) = input.split_first() {
        metastore_gateway::fuzzing::gateway_json(usize::from(*message_type), body);
    }
});
