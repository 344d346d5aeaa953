//! The libFuzzer target for the proxy's code for MySQL's protocol.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| accede_fuzz_replay::mysql::check_mysql(input));
