//! Crash trials on clusters of real processes.
//!
//! | module | contents |
//! |---|---|
//! | `order` | requests from the parent process to a node |
//! | `node` | node process: executes those requests |
//! | `load` | parent process: writers that follow the leaders |
//! | `faults` | fault injection |
//! | `trials` | load, faults, healing and verification |

pub(crate) mod load;
pub(crate) mod node;
pub(crate) mod trials;
