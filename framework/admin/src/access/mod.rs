//! Who may do what, and how often.

mod rate;
pub(crate) mod scope;
mod users;

pub(crate) use rate::RateLimiter;
pub(crate) use scope::Scope;
pub(crate) use users::Users;

use crate::{
    api::{ErrorCode::Forbidden, Role, User},
    error::ApiError,
};

/// What a route requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// Nothing.
    Open,
    /// Any user, or nothing if `admin.open_metrics` is set.
    Metrics,
    Viewer,
    /// A user with the `payloads` permission.
    Payloads,
    /// A user with the `send` permission.
    Send,
    Operator,
    Admin,
    /// The admin role, for a change whose body is a file. The audit log records only its size.
    Upload,
    /// The admin role and the `payloads` permission, for another site. Nothing is audited.
    Peer,
}

impl Access {
    /// Returns the name that the OpenAPI document uses.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Metrics | Self::Viewer => "viewer",
            Self::Payloads => "payloads",
            Self::Send => "send",
            Self::Operator => "operator",
            Self::Admin | Self::Upload | Self::Peer => "admin",
        }
    }

    pub(crate) fn check(self, user: &User) -> Result<(), ApiError> {
        let User { name, role, payloads, send, .. } = user;
        let needed = match self {
            Self::Payloads | Self::Peer if !payloads => {
                return Err(Forbidden.because(format!("{name} lacks the `payloads` permission")));
            }
            Self::Send if !send => {
                return Err(Forbidden.because(format!("{name} lacks the `send` permission")));
            }
            Self::Open | Self::Metrics | Self::Viewer | Self::Payloads | Self::Send => Role::Viewer,
            Self::Operator => Role::Operator,
            Self::Admin | Self::Upload | Self::Peer => Role::Admin,
        };
        match *role >= needed {
            true => Ok(()),
            false => {
                Err(Forbidden.because(format!("this needs the {needed} role; {name} has {role}")))
            }
        }
    }
}
