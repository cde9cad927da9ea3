//! Tests for the name check of `golden_command`.

use duractor::{Command, schema::golden_command};

#[derive(Command)]
#[command(name = "counter:add", reply = ())]
struct Add {
    by: i64,
}

#[test]
fn accepts_a_row_with_the_current_name() {
    golden_command(&[(&Add { by: 2 }, 1, "counter:add:04")]);
}

#[test]
fn accepts_a_row_without_a_name() {
    golden_command(&[(&Add { by: 2 }, 1, "04")]);
}

#[test]
#[should_panic(expected = r#"name changed from "Add" to "counter:add""#)]
fn rejects_a_renamed_command() {
    golden_command(&[(&Add { by: 2 }, 1, "Add:04")]);
}

#[test]
#[should_panic(expected = r#""06""#)]
fn rejects_changed_bytes_in_a_named_row() {
    golden_command(&[(&Add { by: 2 }, 1, "counter:add:06")]);
}
