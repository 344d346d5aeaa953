//! Checks the compile errors of the attribute macros. After changing a message on purpose, run
//! with `TRYBUILD=overwrite`.

#[test]
fn macro_misuse_gives_the_expected_compile_errors() {
    trybuild::TestCases::new().compile_fail("tests/*/*.rs");
}
