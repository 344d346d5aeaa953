//! The libFuzzer target for the proxy's session.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| accede_fuzz_replay::proxy::check_proxy(input));
