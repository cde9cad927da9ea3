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
    assert!(
        readme.contains(&block),
        "put this into README.md, under \"Write an entity\":\n\n{block}"
    );
}

#[test]
fn counter_fits_in_18_lines() {
    let lines = shown().lines().map(str::trim).take_while(|line| *line != "#[tokio::main]");
    let count = lines.filter(|line| !line.is_empty() && !line.starts_with("//")).count();
    assert!(count <= 18, "the counter has {count} lines of code before `main`");
}
