//! Tests of the `duractor` command.
