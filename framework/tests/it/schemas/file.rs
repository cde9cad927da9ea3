//! The file of shapes that applications commit.

use duractor::{SchemaFile, schema::SchemaFileError};

use super::*;

release!(narrow, Paid = Paid { cents: 1 }; #[derive(Event, Debug)] pub struct Paid { cents: u32 });
release!(wide, Paid = Paid { cents: 1 }; #[derive(Event, Debug)] pub struct Paid { cents: u64 });
release!(signed, Paid = Paid { cents: 1 }; #[derive(Event, Debug)] pub struct Paid { cents: i64 });

release!(renamed, Settled = Settled; #[derive(Event, Debug)] pub struct Settled;);

#[test]
fn file_follows_compatible_changes_and_rejects_others() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("tests/schemas.jsonl");
    let file = |update| SchemaFile::new(&path).update(update);
    let outdated = |result| matches!(result, Err(SchemaFileError::Outdated { .. }));

    assert!(outdated(file(false).register(&narrow::App).check()));
    file(true).register(&narrow::App).check().unwrap();
    assert!(outdated(file(false).register(&wide::App).check()));
    file(true).register(&wide::App).check().unwrap();

    let written = fs::read_to_string(&path).unwrap();
    let error = file(true).register(&signed::App).check().unwrap_err();
    assert_mentions(&error.to_string(), &[r#"event "Paid""#, "u64 became i64"]);
    assert_mentions(&file(true).check().unwrap_err().to_string(), &[r#"kind "app""#]);
    let error = file(true).register(&renamed::App).check().unwrap_err();
    assert_mentions(&error.to_string(), &[r#"event "Paid""#, "is missing"]);
    assert_eq!(fs::read_to_string(&path).unwrap(), written);

    // As saved by an editor on Windows.
    fs::write(&path, format!("\u{feff}{}\r\n", written.replace('\n', "\r\n"))).unwrap();
    file(false).register(&wide::App).check().unwrap();

    fs::write(&path, format!("{written}<<<<<<< HEAD\n")).unwrap();
    let error = file(true).register(&wide::App).check().unwrap_err();
    assert_mentions(&error.to_string(), &["schemas.jsonl", "line 7"]);
}
