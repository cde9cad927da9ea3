//! The `duractor` command.

fn main() {}
