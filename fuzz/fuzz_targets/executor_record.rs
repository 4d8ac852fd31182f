//! The libFuzzer entry point for `nomadd_fuzz::executor_record`: a file or socket message that the agent exchanges with
//! an executor, the per-task monitor process.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    nomadd_fuzz::executor_record(data);
});
