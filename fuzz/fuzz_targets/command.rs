//! The libFuzzer entry point for `nomadd_fuzz::command`: a command in the Raft log.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::command(data);
});
