//! Checking that a standby's chain of sources leads to a primary.
//!
//! A standby asks its source, which asks its own source before it replies. The request lists the
//! sites that it has passed, so a cycle shows as a repeated name.

use duractor::site::SiteRole;

use super::{
    context::{Context, FOLLOWING, SHORT},
    error::{Result, unavailable},
    wire::{Extra, Hello, PeerRequest, Trailing, decode_reply, encode},
};

/// Checks that `source` leads to a primary. `chain` has the sites that read from this one.
///
/// Every fault is `Unavailable`, because a switchover can look like a cycle for a moment.
pub(super) async fn check(context: &Context, mut chain: Vec<String>, source: &str) -> Result<()> {
    let settings = context.settings();
    chain.push(settings.name.clone());
    let names = format!("{} -> {source}", chain.join(" -> "));
    let broken = |fault: &str| unavailable(format!("the chain of sources {names} {fault}"));
    if chain.iter().any(|site| site == source) {
        return Err(broken("has a cycle; one of its sites must follow the primary"));
    }
    // Each site waits less than the one that asked it, so the error names the silent site.
    let limit = 2 * SHORT / (chain.len() as u32 + 1);
    let mut message = context.message(source, PeerRequest::Hello, None);
    message.extra = Trailing(Some(Extra::Chain(chain)));
    match context.call(source, encode(&message)?, limit).await {
        Ok(reply) if decode_reply::<Hello>(&reply)?.role == SiteRole::Fenced => {
            Err(broken("ends at a fenced site; follow the primary instead"))
        }
        Ok(_) => Ok(()),
        // This site reads the source's backups, and does not need the source itself.
        Err(_) if context.backups.is_some() && source == settings.follow => Ok(()),
        Err(error) => Err(broken(&format!(
            "ends at a site that does not respond ({error}); restore that site, follow another, \
             or promote a standby if the primary is lost"
        ))),
    }
}

/// Checks that this site can pass a primary's changes on to the sites in `chain`.
pub(super) async fn answer(context: &Context, chain: Vec<String>) -> Result<()> {
    let settings = context.settings();
    let name = &settings.name;
    // Otherwise two sites could each check the other's old source, and then form a cycle.
    if context.changing_source.try_read().is_err() {
        return Err(unavailable(format!("the site {name} is changing its own source; try again")));
    }
    let source = match context.runtime.record() {
        Some((_, record)) if record.role == SiteRole::Standby => record.source.clone(),
        None if !settings.follow.is_empty() => settings.follow.clone(),
        _ => return Ok(()),
    };
    check(context, chain, &source).await?;
    let problem = context.state().problem(FOLLOWING);
    problem.map_or(Ok(()), |problem| Err(unavailable(format!("the site {name} {problem}"))))
}
