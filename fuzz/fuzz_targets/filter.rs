//! The libFuzzer entry point for `nomadd_fuzz::filter`: a filter expression of the HTTP API.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::filter(data);
});
