//! Errors from starting the admin API, and its error responses.

use std::{fmt, io, path::PathBuf};

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use duractor::{
    AskError, CommitStatus, NodeError,
    cluster::{ClusterError, RejectReason},
    config::ConfigError,
};
use duractor_backup::site::SiteError;
use serde::Serialize;

use crate::api::{ErrorBody, ErrorCode};

/// An error from starting the admin API.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A file with users, certificates or a key cannot be used.
    #[error("{}: {reason}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem.
        reason: String,
    },
    /// A setting has an unusable value, or needs another setting.
    #[error("{key}: {reason}")]
    Setting {
        /// The key.
        key: &'static str,
        /// The problem.
        reason: String,
    },
    /// The admin port cannot be opened.
    #[error("cannot listen on {address} (admin.listen): {source}")]
    Listen {
        /// The configured address.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The node failed to start.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The backup settings cannot be used.
    #[error(transparent)]
    Backup(#[from] duractor_backup::BackupError),
}

/// Formats like `Display`, so that an error returned from `main` is readable.
impl fmt::Debug for AdminError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl AdminError {
    pub(crate) fn file(path: impl Into<PathBuf>, reason: impl ToString) -> Self {
        Self::File { path: path.into(), reason: reason.to_string() }
    }
}

/// The error of a request handler.
pub(crate) type ApiError = ErrorBody;

/// The result of a handler that responds with JSON.
pub(crate) type ApiResult<T> = Result<Json<T>, ApiError>;

/// Like [`axum::Json`], but writes to a `Vec`. Queries between nodes do too, so each type's
/// serializer is compiled only once.
pub(crate) struct Json<T>(pub(crate) T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        json_response(serde_json::to_vec(&self.0))
    }
}

fn json_response(json: serde_json::Result<Vec<u8>>) -> Response {
    match json {
        Ok(json) => ([(header::CONTENT_TYPE, "application/json")], json).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

impl ErrorCode {
    /// Returns an error of this kind.
    pub(crate) fn because(self, message: impl ToString) -> ApiError {
        ErrorBody { code: self, message: message.to_string() }
    }

    fn status(self) -> StatusCode {
        match self {
            Self::InvalidRequest => StatusCode::BAD_REQUEST,
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden => StatusCode::FORBIDDEN,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::MethodNotAllowed => StatusCode::METHOD_NOT_ALLOWED,
            Self::Rejected => StatusCode::CONFLICT,
            Self::BodyTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::RateLimited => StatusCode::TOO_MANY_REQUESTS,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Self::OutcomeUnknown => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    fn of(status: CommitStatus) -> Self {
        if status == CommitStatus::None { Self::Unavailable } else { Self::OutcomeUnknown }
    }
}

impl IntoResponse for ErrorBody {
    fn into_response(self) -> Response {
        let code = self.code;
        let mut response = (code.status(), Json(self)).into_response();
        let (name, value) = match code {
            ErrorCode::Unauthenticated => (header::WWW_AUTHENTICATE, "Bearer"),
            ErrorCode::RateLimited | ErrorCode::Unavailable => (header::RETRY_AFTER, "1"),
            _ => return response,
        };
        response.headers_mut().insert(name, HeaderValue::from_static(value));
        response
    }
}

impl From<ClusterError> for ErrorBody {
    fn from(error: ClusterError) -> Self {
        use RejectReason as R;
        let code = match &error {
            ClusterError::Refused(R::UnknownNode { .. } | R::UnknownShard { .. }) => {
                ErrorCode::NotFound
            }
            ClusterError::Refused(
                R::NotLeader { .. } | R::NotNow { .. } | R::Stale { .. } | R::Unfinished { .. },
            ) => ErrorCode::of(error.commit_status()),
            ClusterError::Refused(_) => ErrorCode::Rejected,
            _ => ErrorCode::of(error.commit_status()),
        };
        code.because(error)
    }
}

impl From<AskError> for ErrorBody {
    fn from(error: AskError) -> Self {
        let code = match &error {
            AskError::InvalidId(_) | AskError::InvalidTenant(_) => ErrorCode::InvalidRequest,
            AskError::RateLimited { .. } => ErrorCode::RateLimited,
            AskError::NotRegistered { .. } | AskError::Erased { .. } => ErrorCode::NotFound,
            _ if error.commit_status() == CommitStatus::None && !error.is_transient() => {
                ErrorCode::Rejected
            }
            _ => ErrorCode::of(error.commit_status()),
        };
        code.because(error)
    }
}

impl From<SiteError> for ErrorBody {
    fn from(error: SiteError) -> Self {
        match error {
            SiteError::Unavailable(_) => ErrorCode::Unavailable.because(error),
            _ => ErrorCode::Rejected.because(error),
        }
    }
}
