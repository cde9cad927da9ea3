//! The registry of routes. A route can only be added together with the access that it requires, and
//! the same call describes it in the OpenAPI document.

mod conceal;
mod guard;

use axum::{Router, middleware::from_fn_with_state};
use duractor::Node;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, ResponseBuilder,
        extensions::ExtensionsBuilder,
        path::Operation,
        security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme},
    },
};
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

pub(crate) use self::guard::{admit, observed};
use crate::{
    access::Access,
    api::{ErrorBody, ErrorCode},
    context::{Answer, Shared},
};

/// A function that makes a node answer one type of query.
pub(crate) type Install = fn(&Shared, &Node);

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
             an operation requires.",
        ));
        let router = OpenApiRouter::with_openapi(OpenApiBuilder::new().info(info).build());
        Self { context, router, queries: Vec::new() }
    }

    /// Adds a route. Every request other than `GET` and `HEAD` is a change, and is audited.
    pub(crate) fn add(&mut self, access: Access, route: UtoipaMethodRouter<Shared>) {
        let (schemas, mut paths, handler) = route;
        for item in paths.paths.values_mut() {
            let operations = [&mut item.get, &mut item.post, &mut item.put, &mut item.delete];
            operations.into_iter().flatten().for_each(|operation| describe(operation, access));
        }
        let guard = from_fn_with_state((self.context.clone(), access), guard::guard);
        let route = (schemas, paths, handler.route_layer(guard));
        self.router = std::mem::take(&mut self.router).routes(route);
    }

    /// Makes the node answer a query from other nodes.
    pub(crate) fn query<Q: Answer>(&mut self) {
        self.queries.push(|context, node| {
            let (context, local) = (context.clone(), node.clone());
            if let Some(cluster) = node.cluster() {
                cluster.answer(move |query: Q| context.answer(&local, query));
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
fn describe(operation: &mut Operation, access: Access) {
    operation.extensions = Some(ExtensionsBuilder::new().add("x-access", access.name()).build());
    if access == Access::Open {
        return;
    }
    operation.security = Some(vec![SecurityRequirement::new("token", Vec::<String>::new())]);
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(ErrorBody::name())));
    let error = ResponseBuilder::new().description("An error; `ErrorCode` lists the statuses.");
    let error = error.content("application/json", content.build()).build();
    operation.responses.responses.insert("default".into(), error.into());
}
