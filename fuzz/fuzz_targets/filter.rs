//! The libFuzzer entry point for `nomadd_fuzz::filter`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::filter(data);
});
