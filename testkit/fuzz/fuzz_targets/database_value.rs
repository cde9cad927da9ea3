#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| duractor_testkit::fuzz::database_value(data));
