//! Checks the service's types against the shapes in `schemas.jsonl`.

use duractor::SchemaFile;
use orders::{depot::Depots, outbox::Outbox};

use crate::prelude::*;

#[test]
fn stored_data_stays_readable() {
    let file = SchemaFile::new("schemas.jsonl").register(&Orders).register(&Checkouts);
    file.register(&Accounts).register(&Depots).register(&Outbox).check().unwrap();
}
