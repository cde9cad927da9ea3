//! Ready-made read models for Duractor projections.
