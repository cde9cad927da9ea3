//! Compile errors for misuse of the derive macros.
//!
//! Only Duractor's own messages are compared, because those of rustc change between versions.
//!
//! These tests are separate from the other derive tests because trybuild rebuilds all dependencies
//! of its crate. Rejected input fails before it needs `duractor`.

mod slow {
    #[test]
    #[ignore = "slow; .ci/full runs it"]
    fn misuse_produces_helpful_errors() {
        trybuild::TestCases::new().compile_fail("tests/ui/*.rs");
    }
}
