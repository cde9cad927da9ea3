//! Both sides of the handshake, which establishes the peer's identity and cluster and prevents
//! replays.
//!
//! TLS has already proved that the peer holds its certificate. In this handshake, each side claims
//! a member identity, which must match the node in its certificate. Each side also echoes a fresh
//! nonce from the other, so a recorded handshake cannot be replayed, even on insecure links.

use duractor_journal::{Member, env::Entropy};

use super::{
    connection::{Secured, Wire},
    peer_identity::{Certified, is_client},
    rejection::{MYSELF, Refusal, Refused},
    wire::{Answer, Confirm, Hello, Nonce, Purpose, Speaker, Token, Welcome, hear, refuse, say},
};

/// The result of a handshake: the peer's identity and the agreed parameters.
#[derive(Debug, Clone)]
pub(crate) struct Met {
    pub(crate) peer: Member,
    pub(crate) boot: u64,
    pub(crate) gateway: u64,
    pub(crate) purpose: Purpose,
    /// The session's id, if this connection starts a session.
    pub(crate) token: Token,
    /// The cookie that ractor_cluster requires. Only the two sides know it.
    pub(crate) cookie: String,
    /// The sessions that the dialer has lost, oldest first.
    pub(crate) lost: Vec<Token>,
    /// The identity in the peer's certificate.
    pub(crate) name: Option<String>,
}

/// A callback that decides whether to accept a connection once the peer is authenticated.
pub(crate) type Decide<'a, T> = dyn Fn(&Met) -> Result<T, Refused> + Send + Sync + 'a;

pub(crate) fn nonce(entropy: &dyn Entropy) -> Nonce {
    let (high, low) = (entropy.next_u64(), entropy.next_u64());
    ((u128::from(high) << 64) | u128::from(low)).to_le_bytes()
}

/// Runs the acceptor's side. `decide` is called once the peer is authenticated, and its result is
/// returned after the peer has been notified.
pub(crate) async fn accept<T>(
    mut secured: Secured,
    me: &Speaker,
    entropy: &dyn Entropy,
    decide: &Decide<'_, T>,
) -> Result<(Wire, Met, T), Refused> {
    let done = accept_on(&mut secured, me, entropy, decide).await;
    finish(secured, done).await
}

/// Runs the dialer's side. `decide` is called once the peer is authenticated, before the connection
/// is confirmed to it.
pub(crate) async fn dial<T>(
    mut secured: Secured,
    me: &Speaker,
    purpose: Purpose,
    entropy: &dyn Entropy,
    decide: &Decide<'_, (T, Vec<Token>)>,
) -> Result<(Wire, Met, T), Refused> {
    let hello = Hello { speaker: me.clone(), nonce: nonce(entropy), purpose, own_data: true };
    let done = dial_on(&mut secured, me, &hello, decide).await;
    finish(secured, done).await
}

async fn finish<T>(
    mut secured: Secured,
    done: Result<(Met, T), Refused>,
) -> Result<(Wire, Met, T), Refused> {
    match done {
        Ok((met, decided)) => Ok((secured.wire, met, decided)),
        Err(refused) => {
            if !refused.by_peer && refused.reason != Refusal::Closed {
                refuse(&mut secured.wire, &refused).await;
            }
            Err(refused)
        }
    }
}

async fn accept_on<T>(
    secured: &mut Secured,
    me: &Speaker,
    entropy: &dyn Entropy,
    decide: &Decide<'_, T>,
) -> Result<(Met, T), Refused> {
    // Check the certificate before reading anything from the peer.
    check_certificate(secured.certified.as_ref(), secured.insecure, me)?;
    let wire = &mut secured.wire;
    let hello: Hello = hear(wire).await?;
    check_claim(secured.certified.as_ref(), &hello.speaker, me)?;
    if !hello.own_data {
        return Err(Refused::new(Refusal::Protocol, "Data frames require a dedicated connection"));
    }
    let mine = nonce(entropy);
    say(wire, &Answer { speaker: me.clone(), nonce: mine, echo: hello.nonce }).await?;
    let confirm: Confirm = hear(wire).await?;
    if confirm.echo != mine {
        return Err(Refused::new(Refusal::Replay, format!("by {}", hello.speaker.member)));
    }
    let mut met = meet(&hello, &hello.speaker, hello.nonce, mine);
    met.lost = confirm.lost;
    met.name = secured.certified.as_ref().map(Certified::uri);
    let decided = decide(&met)?;
    say(wire, &Welcome { echo: hello.nonce }).await?;
    Ok((met, decided))
}

async fn dial_on<T>(
    secured: &mut Secured,
    me: &Speaker,
    hello: &Hello,
    decide: &Decide<'_, (T, Vec<Token>)>,
) -> Result<(Met, T), Refused> {
    check_certificate(secured.certified.as_ref(), secured.insecure, me)?;
    let wire = &mut secured.wire;
    say(wire, hello).await?;
    let answer: Answer = hear(wire).await?;
    check_claim(secured.certified.as_ref(), &answer.speaker, me)?;
    if is_client(answer.speaker.member) {
        return Err(Refused::new(Refusal::Role, "the dialed peer is a client"));
    }
    if answer.echo != hello.nonce {
        return Err(Refused::new(Refusal::Replay, format!("by {}", answer.speaker.member)));
    }
    let met = meet(hello, &answer.speaker, hello.nonce, answer.nonce);
    let (decided, lost) = decide(&met)?;
    say(wire, &Confirm { echo: answer.nonce, lost }).await?;
    let welcome: Welcome = hear(wire).await?;
    if welcome.echo != hello.nonce {
        return Err(Refused::new(Refusal::Replay, format!("by {}", answer.speaker.member)));
    }
    Ok((met, decided))
}

fn meet(hello: &Hello, peer: &Speaker, diallers: Nonce, acceptors: Nonce) -> Met {
    let token = u128::from_le_bytes(diallers) ^ u128::from_le_bytes(acceptors);
    let cookie =
        format!("{:032x}{:032x}", u128::from_le_bytes(diallers), u128::from_le_bytes(acceptors));
    Met {
        peer: peer.member,
        boot: peer.boot,
        gateway: peer.gateway,
        purpose: hello.purpose,
        token: token.to_le_bytes(),
        cookie,
        lost: Vec::new(),
        name: None,
    }
}

fn check_certificate(
    certified: Option<&Certified>,
    insecure: bool,
    me: &Speaker,
) -> Result<(), Refused> {
    match certified {
        None if insecure => Ok(()),
        None => {
            Err(Refused::new(Refusal::Node, "the certificate names neither a node nor a client"))
        }
        Some(name) if name.cluster != me.cluster => Err(Refused::new(
            Refusal::Cluster,
            format!("the certificate belongs to {}", name.uri()),
        )),
        Some(_) => Ok(()),
    }
}

fn check_claim(
    certified: Option<&Certified>,
    speaker: &Speaker,
    me: &Speaker,
) -> Result<(), Refused> {
    if speaker.cluster != me.cluster {
        let detail = format!("the peer belongs to cluster {:?}", speaker.cluster);
        return Err(Refused::new(Refusal::Cluster, detail));
    }
    let client = is_client(speaker.member);
    if let Some(name) = certified.filter(|name| !name.may_be(speaker.member)) {
        let reason = if name.is_clients() == client { Refusal::Node } else { Refusal::Role };
        let detail = format!(
            "the peer claims to be {}, but its certificate names {}",
            speaker.member,
            name.uri()
        );
        return Err(Refused::new(reason, detail));
    }
    if client && is_client(me.member) {
        return Err(Refused::new(Refusal::Role, "both sides are clients"));
    }
    if speaker.member.node.0 == 0 || speaker.member.incarnation == 0 {
        return Err(Refused::new(
            Refusal::Node,
            format!("{} is not a valid member id", speaker.member),
        ));
    }
    if speaker.member.node == me.member.node && !client {
        let detail = if speaker.boot == me.boot {
            MYSELF
        } else {
            "another process uses this node's number"
        };
        return Err(Refused::new(Refusal::Myself, detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use duractor_journal::{Env, NodeId};
    use tokio::io::{join, sink};

    use super::*;
    use crate::net::link::peer_identity::FIRST_CLIENT;

    fn speaker(member: Member) -> Speaker {
        Speaker { cluster: "shop".into(), member, boot: u64::from(member.node.0), gateway: 0 }
    }

    /// A certificate's identity and its holder's claim are independent. If they were not compared,
    /// any client could vote in groups or reply in a node's name.
    #[test]
    fn node_and_client_certificates_are_not_interchangeable() {
        let (node, client) = (Member::new(2, 1), Member::new(FIRST_CLIENT + 2, 1));
        let (of_node, of_client) =
            (Certified::node("shop", NodeId(2)), Certified::client("shop", "web"));
        let me = speaker(Member::new(1, 1));
        let check = |name: &Certified, claim, me: &Speaker| {
            check_claim(Some(name), &speaker(claim), me).map_err(|refused| refused.reason)
        };
        assert_eq!(check(&of_node, node, &me), Ok(()));
        assert_eq!(check(&of_client, client, &me), Ok(()));
        assert_eq!(check(&of_client, node, &me), Err(Refusal::Role));
        assert_eq!(check(&of_node, client, &me), Err(Refusal::Role));
        assert_eq!(check(&of_node, Member::new(3, 1), &me), Err(Refusal::Node));
        // A client accepts only nodes as its peers.
        let me = speaker(Member::new(FIRST_CLIENT + 1, 1));
        assert_eq!(check(&of_node, node, &me), Ok(()));
        assert_eq!(check(&of_client, node, &me), Err(Refusal::Role));
        assert_eq!(check(&of_client, client, &me), Err(Refusal::Role));
    }

    #[tokio::test]
    async fn peer_without_data_lane_is_rejected() {
        let dialler = speaker(Member::new(2, 1));
        let (nonce, purpose) = ([9; 16], Purpose::Session);
        let hello = Hello { speaker: dialler, nonce, purpose, own_data: false };
        let mut said = Vec::new();
        say(&mut said, &hello).await.ok().unwrap();
        let wire = Box::new(join(Cursor::new(said), sink()));
        let secured = Secured { wire, certified: None, insecure: true };
        let (me, entropy) = (speaker(Member::new(1, 1)), Env::production().entropy);
        let met = accept(secured, &me, &*entropy, &|_: &Met| Ok(())).await;
        assert_eq!(met.err().map(|refused| refused.reason), Some(Refusal::Protocol));
    }
}
