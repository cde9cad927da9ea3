//! Continuous backup and point-in-time restore for Duractor.
//!
//! [`Backup`] archives a running cluster or standalone node to a [`Location`]: a directory or an
//! object store. The location can then [list](Location::catalog), [verify](Location::verify) and
//! [restore](Location::restore) its backups without the cluster. [`BackupSetup`] sets this up from
//! the `backup.*` configuration keys.
//!
//! [`TierLocation`] stores a node's tiered history in the same kinds of location.
//!
//! The [`site`] module replicates a cluster to standby sites, and migrates it to another cluster.
//! The [`witness`] module lets one of two nodes continue without the other.
//!
//! # Examples
//!
//! ```
//! use duractor::{Env, Node, config::BackupSection};
//! use duractor_backup::{Backup, Location, Target};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let dir = dir.path();
//! # let url = format!("file://{}/backups", dir.display());
//! let location = Location::open(&url, None, Env::production())?;
//! let node = Node::builder(dir.join("data")).start().await?;
//! let backup = Backup::start(&node, location.clone(), &BackupSection::default());
//! let time = backup.flush().await?;
//! node.shutdown().await;
//!
//! let restored = location.restore(Target::Time(time)).run(dir.join("restored")).await?;
//! assert!(restored.point <= time);
//! # Ok(())
//! # }
//! ```

#[macro_use(planted)]
extern crate duractor_journal;

mod archive;
mod capture;
mod catalog;
mod configured;
mod copy;
mod error;
mod format;
#[doc(hidden)]
pub mod fuzzing;
mod location;
mod mixed;
#[cfg(feature = "planted")]
#[doc(hidden)]
pub mod planted;
mod restore;
pub mod site;
pub mod store;
mod tier;
mod verify;
pub mod witness;

pub use archive::{Backup, BackupStatus, FullProgress, confirm_move};
pub use catalog::{Catalog, FullBackup, RestoreRange};
pub use configured::BackupSetup;
pub use copy::Copied;
pub use error::BackupError;
pub use location::Location;
pub use restore::{Progress, Restore, Restored, Target};
pub use tier::{TierLocation, Unowned};
pub use verify::{Verified, Verify};
