//! Many devices, each a durable entity, of which only a few are in memory at a time.
//!
//! A device reports readings. If it has not reported for a while, a durable reminder marks it as
//! silent, even if it is not in memory or the node was restarted meanwhile. The framework decides
//! which devices stay in memory: up to [`active_limit`](duractor::EntitySettings::active_limit) of
//! them, preferring frequently used devices to those used once.
//!
//! ```sh
//! cargo run --release -p devices -- --entities 200000 --active 20000
//! ```
//!
//! This creates the devices, kills the node with SIGKILL and restarts it. It then reports the time
//! until a sample of devices was served, and the memory used per active and per passive device.
//! `--nodes 3` does the same with three replicas of everything, all in one process. `--json` prints
//! the result for scripts.
//!
//! | module | contents |
//! |---|---|
//! | [`device`] | the application: events, commands, the reminder and the settings |
//! | [`nodes`] | startup of a single node or a cluster |
//! | [`stage`] | the measurement stages, each in its own process: empty node, creation, serving after a restart |
//! | [`measure`] | the driver that runs the stages in order and reports the results |

pub mod device;
pub mod measure;
pub mod nodes;
pub mod stage;
