//! The libFuzzer entry point for `nomadd_fuzz::snapshot`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::snapshot(data);
});
