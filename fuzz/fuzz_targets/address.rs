//! The libFuzzer entry point for `nomadd_fuzz::address`: a network address, which may hold go-sockaddr templates.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::address(data);
});
