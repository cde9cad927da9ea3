//! The laboratory that tests and measures Duractor itself. Applications use `duractor-testkit`.
//!
//! | Module | Contents |
//! |---|---|
//! | [`scenarios`] | The simulations that `sim` runs |
//! | [`what`] | The list of the scenarios and of their planted bugs |
//! | [`process`] | The node processes of `crash` and `bench` |
//! | `fuzz` | The fuzz targets, with the feature `fuzzing` |

#[cfg(feature = "fuzzing")]
pub mod fuzz;
#[cfg(doctest)]
mod pages;
pub mod process;
pub mod scenarios;
pub mod what;
