//! The items that most modules of routes need.

pub(super) use axum::{Extension, extract::State};
pub(super) use duractor::Node;
pub(super) use serde::{Deserialize, Serialize};
pub(super) use utoipa::IntoParams;

pub(super) use super::change::{done, signed};
pub(super) use crate::{
    access::{Access, Scope},
    api::{Done, ErrorCode, PerNode, Problem, Reason, User},
    context::{Answer, Shared},
    error::{ApiError, ApiResult, Json},
    http::extract::{JsonBody, Path, Query},
    registry::{Registry, routes},
};
