//! Routes that describe a kind's commands, and send one.

use duractor::{
    AskError,
    codec::JsonSchemas,
    entities::Metadata,
    inspect::{Dispatch, Sent},
};

use super::{kinds::schemas_with, visible};
use crate::{
    api::{Commands, SendCommand, SendResult, SendResults},
    routes::prelude::*,
};

const MAX_NAME_BYTES: usize = 100;

pub(super) fn register(registry: &mut Registry) {
    registry.add_for_tenants(Access::Viewer, routes!(commands));
    registry.add_for_tenants(Access::Send, routes!(send));
}

/// Returns the JSON Schemas of the commands that can be sent to a kind.
#[utoipa::path(get, path = "/api/v1/commands/{kind}", tag = "entities",
    params(("kind" = String, Path, description = "The kind")),
    responses((status = OK, description = "The commands", body = Commands)))]
async fn commands(State(context): State<Shared>, Path(kind): Path<String>) -> ApiResult<Commands> {
    describe(context.node()?, &kind).await.map(Json)
}

async fn describe(node: &Node, kind: &str) -> Result<Commands, ApiError> {
    schemas_with(node, kind).await?;
    let mut definitions = JsonSchemas::default();
    let commands = node.inspect().commands(kind, &mut definitions).await?.into_iter();
    Ok(Commands {
        commands: commands.map(|(name, schema)| (name.to_owned(), schema)).collect(),
        definitions: definitions.into_map().into_iter().collect(),
    })
}

/// Sends a command to some entities of a kind. Each executes it once, however often this is repeated.
///
/// The events have the user's name and that of the send as the metadata `operator` and `send`.
#[utoipa::path(post, path = "/api/v1/commands/{kind}/{command}", tag = "entities",
    params(("kind" = String, Path, description = "The kind"),
        ("command" = String, Path, description = "The command's stored name")),
    request_body = SendCommand,
    responses((status = OK, description = "The result for each entity", body = SendResults)))]
async fn send(
    State(context): State<Shared>,
    Extension(user): Extension<User>,
    Extension(scope): Extension<Scope>,
    Path((kind, command)): Path<(String, String)>,
    JsonBody(request): JsonBody<SendCommand>,
) -> ApiResult<SendResults> {
    let SendCommand { reason, name, targets, create, dry_run } = request;
    let invalid = |why: String| ErrorCode::InvalidRequest.because(why);
    if reason.trim().is_empty() {
        return Err(invalid("a command needs a reason".to_owned()));
    }
    if name.trim().is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        let why = format!("the name must have 1 to {MAX_NAME_BYTES} bytes on one line");
        return Err(invalid(why));
    }
    let mut named = Vec::new();
    for target in &targets {
        let tenant = target.tenant.as_ref().map(|it| scope.select(it.as_str())).transpose()?;
        named.push((tenant.unwrap_or_else(|| scope.or_default()), &*target.key, &*target.fields));
    }
    let metadata =
        Metadata::new().with("operator", &user.name).and_then(|it| it.with("send", &name));
    let mut dispatch = Dispatch::default();
    dispatch.metadata = metadata.map_err(|error| invalid(error.to_string()))?;
    (dispatch.name, dispatch.kind, dispatch.command) = (name, kind, command);
    (dispatch.may_create, dispatch.is_dry_run) = (create, dry_run);
    let node = context.node()?;
    match node.inspect().send(&dispatch, &named).await {
        Err(AskError::UnknownCommand { kind, command }) => {
            let known =
                Vec::from_iter(describe(node, &kind).await?.commands.into_keys()).join(", ");
            let why = format!("{kind:?} has no command {command:?}; its commands are: {known}");
            Err(ErrorCode::NotFound.because(why))
        }
        results => {
            let results = results?.into_iter().map(|it| result(it, &user));
            Ok(Json(SendResults { results: results.collect() }))
        }
    }
}

fn result(sent: Result<Sent, AskError>, user: &User) -> SendResult {
    let error = match sent {
        Ok(sent) => {
            let (outcome, rejected) = (Some(sent.outcome), sent.is_rejected());
            let reply = sent.reply.filter(|_| user.payloads);
            return SendResult { outcome, rejected, reply, error: None };
        }
        Err(AskError::Codec(duractor::codec::CodecError::Malformed { reason, .. })) => {
            ErrorCode::InvalidRequest.because(reason)
        }
        Err(AskError::Codec(error)) => ErrorCode::InvalidRequest.because(error),
        Err(AskError::Quarantined { entity, reason }) => ErrorCode::Rejected
            .because(format!("{entity} is quarantined: {}", visible(&reason, user).0)),
        Err(AskError::Crashed { entity, reason }) => ErrorCode::Rejected
            .because(format!("the handler of {entity} panicked: {}", visible(&reason, user).0)),
        Err(error) => error.into(),
    };
    SendResult { outcome: None, rejected: false, reply: None, error: Some(error) }
}
