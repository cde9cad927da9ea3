//! Reading a running cluster, for the archiver and for other sites.

pub(crate) mod calls;
pub(crate) mod cut;
pub(crate) mod history;
pub(crate) mod reader;
