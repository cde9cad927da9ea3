#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| duractor_lab::fuzz::link_certificate(data));
