//! Checks that the README shows this example verbatim.

/// Returns the code that follows the leading comments.
fn shown() -> &'static str {
    let code = include_str!("../src/main.rs");
    code.find("use duractor").map_or(code, |at| &code[at..])
}

#[test]
fn readme_shows_this_code() {
    let readme = include_str!("../../../README.md");
    let block = format!("```rust\n{}```\n", shown());
    assert!(readme.contains(&block), "put this into README.md, under \"Example\":\n\n{block}");
}
