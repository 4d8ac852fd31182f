//! The libFuzzer entry point for `nomadd_fuzz::snapshot`: the encoded cluster state inside a Raft snapshot.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::snapshot(data);
});
