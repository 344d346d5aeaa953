//! The libFuzzer target for the proxy's held mode.

#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| accede_fuzz_replay::held::check_held(input));
