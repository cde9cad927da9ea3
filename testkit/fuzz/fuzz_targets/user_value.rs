#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| duractor_testkit::fuzz::user_value(data));
