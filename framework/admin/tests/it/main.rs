//! Tests of the admin API against real nodes on loopback.

mod support;
