#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| duractor_lab::fuzz::stored_shape(data));
