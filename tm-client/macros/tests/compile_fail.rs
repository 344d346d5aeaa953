//! Tests the compile errors of `#[global_transaction]`. After changing a message on purpose, run
//! with `TRYBUILD=overwrite`.

#[test]
fn macro_misuse_gives_the_expected_compile_errors() {
    trybuild::TestCases::new().compile_fail("tests/compile_fail/*.rs");
}
