//! Money transfers between entities on a cluster of real processes, and an external counter guarded
//! by a lock.
//!
//! | module | contents |
//! |---|---|
//! | `counter` | the counter that the lock guards |
//! | `order` | requests from the parent process to a node |
//! | `host` | node process: its entities and transactions over them |
//! | `load` | parent process: clients that transfer, audit and increment the counter |
//! | `trials` | load, faults, healing and verification |

mod counter;
pub(crate) mod host;
mod load;
pub(crate) mod trials;
