//! Serves the assistant's page at the address in `LISTEN`. See `examples/README.md`.

use assistant::{Conversation, Post, Token, TopUp, Wallet, model, model_settings};
use axum::{Router, response::Html, routing::get};
use duractor::{BoxError, Metadata, prelude::*};
use duractor_admin::http::{Bounds, serve};
use duractor_gateway::{Access, Denied, Gateway};

/// What the page sends. The gateway adds the user.
#[derive(Command)]
#[command(reply = ())]
struct Question {
    text: String,
}

/// Treats every caller as Ada. A real service would check a session cookie, and sell the credit.
async fn authorize(access: Access) -> Result<Metadata, Denied> {
    match &*access.key {
        user @ "ada" => Metadata::new().with("user", user).or(Err(Denied::Forbidden)),
        _ => Err(Denied::Forbidden),
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let node = Node::from_args()?.register(Wallet).register(Conversation);
    let node = node.activity(model_settings(), model).start().await?;
    let gateway = Gateway::new(node.clone(), authorize)
        .command::<Wallet, TopUp>()
        .command_from::<Conversation, _, _>(|Question { text }, caller| {
            Ok(Post { user: caller.get("user").ok_or(Denied::Unauthenticated)?.to_owned(), text })
        })
        .events::<Conversation>()
        .live::<Conversation, Token>();
    let page = get(async || Html(include_str!("page.html")));
    let routes = Router::new().route("/", page).nest("/api", gateway.into_router()?);

    let address = std::env::var("LISTEN").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(address).await?;
    println!("open http://{}", listener.local_addr()?);
    serve(listener, routes, Bounds::default(), duractor_admin::shutdown_signal()?).await;
    Ok(node.try_shutdown().await?)
}
