//! The libFuzzer entry point for `nomadd_fuzz::archive`: a snapshot file, as `operator snapshot inspect` and a restore
//! read it.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::archive(data);
});
