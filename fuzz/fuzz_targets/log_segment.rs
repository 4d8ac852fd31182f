//! The libFuzzer entry point for `nomadd_fuzz::log_segment`: one file of the Raft log.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::log_segment(data);
});
