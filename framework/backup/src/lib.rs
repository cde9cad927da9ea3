//! Continuous backup and point-in-time restore for Duractor.
