//! The dashboard: one HTML document that contains its styles and scripts, and no data.

use std::sync::LazyLock;

use aws_lc_rs::digest::{SHA256, digest};
use axum::{
    extract::State,
    http::{StatusCode, header, request::Parts},
    response::{Html, IntoResponse, Response},
    routing::{MethodRouter, get},
};
use base64::{Engine, prelude::BASE64_STANDARD};

use crate::context::Shared;

const STYLE: &str = include_str!("../dashboard/style.css");
/// Each script uses only those before it.
const SCRIPT: &str = concat!(
    "\"use strict\";\n",
    include_str!("../dashboard/dom.js"),
    include_str!("../dashboard/api.js"),
    include_str!("../dashboard/url.js"),
    include_str!("../dashboard/data.js"),
    include_str!("../dashboard/action.js"),
    include_str!("../dashboard/cluster.js"),
    include_str!("../dashboard/work.js"),
    include_str!("../dashboard/erasure.js"),
    include_str!("../dashboard/send.js"),
    include_str!("../dashboard/states.js"),
    include_str!("../dashboard/entity.js"),
    include_str!("../dashboard/overview.js"),
    include_str!("../dashboard/top.js"),
    include_str!("../dashboard/machines.js"),
    include_str!("../dashboard/shards.js"),
    include_str!("../dashboard/entities.js"),
    include_str!("../dashboard/workflows.js"),
    include_str!("../dashboard/query.js"),
    include_str!("../dashboard/problems.js"),
    include_str!("../dashboard/projections.js"),
    include_str!("../dashboard/sources.js"),
    include_str!("../dashboard/tenants.js"),
    include_str!("../dashboard/backups.js"),
    include_str!("../dashboard/encryption.js"),
    include_str!("../dashboard/audit.js"),
    include_str!("../dashboard/app.js"),
);

static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("../dashboard/index.html");
    page.replace("{{style}}", STYLE).replace("{{script}}", SCRIPT)
});

/// Allows only the page's own style and script, and forbids turning strings into markup.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    // Browsers normalize line endings before hashing, and a checkout may have CRLF.
    let hash = |text: &str| digest(&SHA256, text.replace("\r\n", "\n").as_bytes());
    let [style, script] = [STYLE, SCRIPT].map(|text| BASE64_STANDARD.encode(hash(text)));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; \
         connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    )
});

pub(crate) fn route(context: &Shared) -> MethodRouter {
    get(page).with_state(context.clone())
}

/// A browser cannot send a token when it opens a page, so the 401 response is the page too, which
/// then asks for one.
async fn page(State(context): State<Shared>, request: Parts) -> Response {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "no-referrer"),
    ];
    let page = (headers, Html(PAGE.as_str()));
    match context.policy().users.authenticate(&request) {
        Ok(_) => page.into_response(),
        Err(_) => {
            (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Bearer")], page).into_response()
        }
    }
}
