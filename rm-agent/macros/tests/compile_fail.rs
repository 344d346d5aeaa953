//! Checks the compile errors of `#[tcc]`, `#[three_phase]`, `#[saga_step]` and `#[subscriber]`.
//! After changing a message on purpose, run with `TRYBUILD=overwrite`.

#[test]
fn macro_misuse_gives_the_expected_compile_errors() {
    trybuild::TestCases::new().compile_fail("tests/compile_fail/*.rs");
}
