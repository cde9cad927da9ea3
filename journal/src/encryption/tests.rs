//! Tests of keys, providers and envelopes.
