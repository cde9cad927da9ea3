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
    routing::MethodRouter,
};
use duractor::Node;
use futures_util::future::BoxFuture;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Required,
        ResponseBuilder, Schema,
        extensions::ExtensionsBuilder,
        path::{HttpMethod, Operation, ParameterBuilder, ParameterIn, Paths},
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};
use utoipa_axum::{PathItemExt, router::OpenApiRouter};

use self::guard::Reach;
pub(crate) use self::guard::{admit, observed, split_reason};
use crate::{
    access::{Access, scope},
    api::{ErrorBody, ErrorCode},
    context::{Answer, Sent, Shared},
};

/// A function that makes a node answer one type of query.
pub(crate) type Install = fn(&Shared, &Node);

/// A handler and its OpenAPI description, without their types. Axum's services and the code that
/// registers a route are therefore compiled once instead of once per route.
pub(crate) struct Route {
    pub(crate) handler: fn(State<Shared>, Request) -> BoxFuture<'static, Response>,
    pub(crate) path: fn() -> String,
    pub(crate) methods: fn() -> Vec<HttpMethod>,
    pub(crate) operation: fn() -> Operation,
    pub(crate) tags: fn() -> Vec<&'static str>,
    pub(crate) schemas: fn(&mut Vec<(String, RefOr<Schema>)>),
}

/// Like [`utoipa_axum::routes`], but returns the [`Route`] of one handler.
macro_rules! routes {
    ($handler:ident) => {{
        // `#[utoipa::path]` generates this type.
    type Described = utoipa_axum::paste!([<__path_ $handler>]);
        $crate::registry::Route {
            handler: |context, request| axum::handler::Handler::call($handler, request, context.0),
            path: <Described as utoipa::Path>::path,
            methods: <Described as utoipa::Path>::methods,
            operation: <Described as utoipa::Path>::operation,
            tags: <Described as utoipa::__dev::Tags>::tags,
            schemas: <Described as utoipa::__dev::SchemaReferences>::schemas,
        }
    }};
}
pub(crate) use routes;

/// The routes and queries of the admin API.
pub(crate) struct Registry {
    context: Shared,
    router: OpenApiRouter,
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
    pub(crate) fn add(&mut self, access: Access, route: Route) {
        self.insert((access, Reach::Cluster), route);
    }

    /// Adds a route that takes the parameter `tenant`, and that users who are limited to a tenant may
    /// call. Its handler must stay within the [`Scope`](crate::access::Scope).
    pub(crate) fn add_for_tenants(&mut self, access: Access, route: Route) {
        self.insert((access, Reach::Tenant), route);
    }

    fn insert(&mut self, (access, reach): (Access, Reach), route: Route) {
        let (path, methods, mut operation) =
            ((route.path)(), (route.methods)(), (route.operation)());
        for tag in (route.tags)() {
            operation.tags.get_or_insert_default().push(tag.to_owned());
        }
        describe(&mut operation, access, reach);
        let mut router = MethodRouter::new();
        for method in &methods {
            router = router.on(method.to_method_filter(), route.handler);
        }
        let (mut schemas, mut paths) = (Vec::new(), Paths::new());
        (route.schemas)(&mut schemas);
        paths.add_path_operation(&path, methods, operation);
        let state = (self.context.clone(), access, reach, Arc::<str>::from(path));
        let router = router.with_state(self.context.clone());
        let router = router.route_layer(from_fn_with_state(state, guard::guard));
        self.router = std::mem::take(&mut self.router).routes((schemas, paths, router));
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
        (router, document, self.queries)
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
