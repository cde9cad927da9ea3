//! The registry of routes. A route can only be added together with the access that it requires, and
//! the same call describes it in the OpenAPI document.

mod conceal;
mod guard;
mod record;

use std::sync::Arc;

use axum::{
    Router,
    extract::{Request, State},
    middleware::from_fn_with_state,
    response::Response,
};
use duractor::Node;
use futures_util::future::BoxFuture;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Required,
        ResponseBuilder,
        extensions::ExtensionsBuilder,
        path::{Operation, ParameterBuilder, ParameterIn},
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use self::guard::Reach;
pub(crate) use self::guard::{admit, observed};
use crate::{
    access::{Access, scope},
    api::{ErrorBody, ErrorCode},
    context::{Answer, Sent, Shared},
};

/// A function that makes a node answer one type of query.
pub(crate) type Install = fn(&Shared, &Node);

/// A handler whose extractors and response type are hidden.
pub(crate) type ErasedHandler = fn(State<Shared>, Request) -> BoxFuture<'static, Response>;

/// Like [`utoipa_axum::routes`], for one handler. All routes get the same handler type, so that
/// axum's services are compiled once instead of once per route.
macro_rules! routes {
    ($handler:ident) => {{
        // The variable shadows the function, because the name also selects the OpenAPI operation.
        let $handler: $crate::registry::ErasedHandler =
            |context, request| axum::handler::Handler::call($handler, request, context.0);
        utoipa_axum::routes!($handler)
    }};
}
pub(crate) use routes;

/// The routes and queries of the admin API.
pub(crate) struct Registry {
    context: Shared,
    router: OpenApiRouter<Shared>,
    queries: Vec<Install>,
}

impl Registry {
    pub(crate) fn new(context: Shared) -> Self {
        let info =
            InfoBuilder::new().title("Duractor admin API").version(env!("CARGO_PKG_VERSION"));
        let info = info.description(Some(
            "Any node answers for the whole cluster. `x-access` names the role or permission that \
             an operation requires. A user who is limited to a tenant may call only the operations \
             that have `x-tenant`.",
        ));
        let router = OpenApiRouter::with_openapi(OpenApiBuilder::new().info(info).build());
        Self { context, router, queries: Vec::new() }
    }

    /// Adds a route. Every request other than `GET` and `HEAD` is a change, and is audited. Users who
    /// are limited to a tenant are denied.
    pub(crate) fn add(&mut self, access: Access, route: UtoipaMethodRouter<Shared>) {
        self.insert((access, Reach::Cluster), route);
    }

    /// Adds a route that takes the parameter `tenant`, and that users who are limited to a tenant may
    /// call. Its handler must stay within the [`Scope`](crate::access::Scope).
    pub(crate) fn add_for_tenants(&mut self, access: Access, route: UtoipaMethodRouter<Shared>) {
        self.insert((access, Reach::Tenant), route);
    }

    fn insert(&mut self, (access, reach): (Access, Reach), route: UtoipaMethodRouter<Shared>) {
        let (schemas, mut paths, handler) = route;
        for item in paths.paths.values_mut() {
            let operations = [&mut item.get, &mut item.post, &mut item.put, &mut item.delete];
            operations.into_iter().flatten().for_each(|it| describe(it, access, reach));
        }
        let pattern: Arc<str> = paths.paths.keys().next().map_or("", String::as_str).into();
        let guard =
            from_fn_with_state((self.context.clone(), access, reach, pattern), guard::guard);
        let route = (schemas, paths, handler.route_layer(guard));
        self.router = std::mem::take(&mut self.router).routes(route);
    }

    /// Makes the node answer a query from other nodes.
    pub(crate) fn query<Q: Answer>(&mut self) {
        self.queries.push(|context, node| {
            let (context, local) = (context.clone(), node.clone());
            if let Some(cluster) = node.cluster() {
                cluster.answer(move |Sent(query): Sent<Q>| context.answer(&local, query));
            }
        });
    }

    pub(crate) fn finish(self) -> (Router, OpenApi, Vec<Install>) {
        let (router, mut document) = self.router.split_for_parts();
        let components = document.components.get_or_insert_default();
        components.schemas.insert(ErrorBody::name().into(), ErrorBody::schema());
        components.schemas.insert(ErrorCode::name().into(), ErrorCode::schema());
        let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        components.add_security_scheme("token", bearer);
        (router.with_state(self.context), document, self.queries)
    }
}

/// Adds an operation's access requirement and error response.
fn describe(operation: &mut Operation, access: Access, reach: Reach) {
    let mut extensions = ExtensionsBuilder::new().add("x-access", access.name());
    if reach == Reach::Tenant {
        extensions = extensions.add("x-tenant", true);
        let parameters = operation.parameters.get_or_insert_default();
        if !parameters.iter().any(|it| matches!(it, RefOr::T(it) if it.name == scope::PARAMETER)) {
            let tenant = ParameterBuilder::new()
                .name(scope::PARAMETER)
                .parameter_in(ParameterIn::Query)
                .required(Required::False)
                .description(Some("The tenant. Defaults to the user's own, if there is one."))
                .schema(Some(String::schema()));
            parameters.push(RefOr::T(tenant.build()));
        }
    }
    operation.extensions = Some(extensions.build());
    if access == Access::Open {
        return;
    }
    operation.security = Some(vec![SecurityRequirement::new("token", Vec::<String>::new())]);
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(ErrorBody::name())));
    let error = ResponseBuilder::new().description("An error; `ErrorCode` lists the statuses.");
    let error = error.content("application/json", content.build()).build();
    operation.responses.responses.insert("default".into(), error.into());
}
