//! Both sides of the handshake, which establishes the peer's identity and cluster and prevents
//! replays.
//!
//! TLS has already proved that the peer holds its certificate. In this handshake, each side claims
//! a member identity, which must match the node in its certificate. Each side also echoes a fresh
//! nonce from the other, so a recorded handshake cannot be replayed, even on insecure links.

use duractor_journal::{Member, env::Entropy, transport::ProtocolVersion};

use super::{
    connection::{Secured, Wire},
    peer_identity::{Certified, is_client},
    rejection::{ConnectionRejectReason as Reason, MYSELF, Rejection},
    renewal::Credentials,
    wire::{
        Confirm, Hello, Nonce, Purpose, Response, SenderIdentity, Token, Welcome, read_message,
        send_message, send_rejection,
    },
};

/// The result of a handshake: the peer's identity and the agreed parameters.
#[derive(Debug, Clone)]
pub(crate) struct PeerInfo {
    pub(crate) peer: Member,
    pub(crate) boot: u64,
    pub(crate) gateway: u64,
    /// The highest protocol version that both sides support.
    pub(crate) version: ProtocolVersion,
    pub(crate) purpose: Purpose,
    /// The session's id, if this connection starts a session.
    pub(crate) token: Token,
    /// The cookie that ractor_cluster requires. Only the two sides know it.
    pub(crate) cookie: String,
    /// The sessions that the dialer has lost, oldest first.
    pub(crate) lost: Vec<Token>,
    /// The identity in the peer's certificate.
    pub(crate) name: Option<String>,
    /// `None` if links are insecure.
    pub(crate) credentials: Option<Credentials>,
}

/// A callback that decides whether to accept a connection once the peer is authenticated.
pub(crate) type Decide<'a, T> = dyn Fn(&PeerInfo) -> Result<T, Rejection> + Send + Sync + 'a;

pub(crate) fn nonce(entropy: &dyn Entropy) -> Nonce {
    let (high, low) = (entropy.next_u64(), entropy.next_u64());
    ((u128::from(high) << 64) | u128::from(low)).to_le_bytes()
}

/// Runs the acceptor's side. `decide` is called once the peer is authenticated, and its result is
/// returned after the peer has been notified.
pub(crate) async fn accept<T>(
    mut secured: Secured,
    me: &SenderIdentity,
    entropy: &dyn Entropy,
    decide: &Decide<'_, T>,
) -> Result<(Wire, PeerInfo, T), Rejection> {
    let done = accept_on(&mut secured, me, entropy, decide).await;
    finish(secured, done).await
}

/// Runs the dialer's side. `decide` is called once the peer is authenticated, before the connection
/// is confirmed to it.
pub(crate) async fn dial<T>(
    mut secured: Secured,
    me: &SenderIdentity,
    purpose: Purpose,
    entropy: &dyn Entropy,
    decide: &Decide<'_, (T, Vec<Token>)>,
) -> Result<(Wire, PeerInfo, T), Rejection> {
    let hello = Hello { speaker: me.clone(), nonce: nonce(entropy), purpose, own_data: true };
    let done = dial_on(&mut secured, me, &hello, decide).await;
    finish(secured, done).await
}

async fn finish<T>(
    mut secured: Secured,
    done: Result<(PeerInfo, T), Rejection>,
) -> Result<(Wire, PeerInfo, T), Rejection> {
    match done {
        Ok((met, decided)) => Ok((secured.wire, met, decided)),
        Err(rejection) => {
            if !rejection.by_peer && rejection.reason != Reason::Closed {
                send_rejection(&mut secured.wire, &rejection).await;
            }
            Err(rejection)
        }
    }
}

async fn accept_on<T>(
    secured: &mut Secured,
    me: &SenderIdentity,
    entropy: &dyn Entropy,
    decide: &Decide<'_, T>,
) -> Result<(PeerInfo, T), Rejection> {
    // Check the certificate before reading anything from the peer.
    check_certificate(secured.certified.as_ref(), secured.insecure, me)?;
    let wire = &mut secured.wire;
    let (hello, version): (Hello, _) = read_message(wire).await?;
    check_claim(secured.certified.as_ref(), &hello.speaker, me)?;
    if !hello.own_data {
        let detail = "Data frames require a dedicated connection";
        return Err(Rejection::new(Reason::Protocol, detail));
    }
    let mine = nonce(entropy);
    send_message(wire, &Response { speaker: me.clone(), nonce: mine, echo: hello.nonce }).await?;
    let (confirm, _): (Confirm, _) = read_message(wire).await?;
    check_echo(confirm.echo, mine, &hello.speaker)?;
    let mut met = peer_info(&hello, &hello.speaker, version, mine);
    met.lost = confirm.lost;
    met.name = secured.certified.as_ref().map(Certified::uri);
    met.credentials = secured.credentials.take();
    let decided = decide(&met)?;
    send_message(wire, &Welcome { echo: hello.nonce }).await?;
    Ok((met, decided))
}

async fn dial_on<T>(
    secured: &mut Secured,
    me: &SenderIdentity,
    hello: &Hello,
    decide: &Decide<'_, (T, Vec<Token>)>,
) -> Result<(PeerInfo, T), Rejection> {
    check_certificate(secured.certified.as_ref(), secured.insecure, me)?;
    let wire = &mut secured.wire;
    send_message(wire, hello).await?;
    let (response, version): (Response, _) = read_message(wire).await?;
    check_claim(secured.certified.as_ref(), &response.speaker, me)?;
    if is_client(response.speaker.member) {
        return Err(Rejection::new(Reason::Role, "the dialed peer is a client"));
    }
    check_echo(response.echo, hello.nonce, &response.speaker)?;
    let mut met = peer_info(hello, &response.speaker, version, response.nonce);
    met.credentials = secured.credentials.take();
    let (decided, lost) = decide(&met)?;
    send_message(wire, &Confirm { echo: response.nonce, lost }).await?;
    let (welcome, _): (Welcome, _) = read_message(wire).await?;
    check_echo(welcome.echo, hello.nonce, &response.speaker)?;
    Ok((met, decided))
}

/// Checks that a peer has returned the nonce that it was sent.
fn check_echo(echo: Nonce, sent: Nonce, peer: &SenderIdentity) -> Result<(), Rejection> {
    if echo != sent {
        return Err(Rejection::new(Reason::Replay, format!("by {}", peer.member)));
    }
    Ok(())
}

fn peer_info(
    hello: &Hello,
    peer: &SenderIdentity,
    version: ProtocolVersion,
    acceptors: Nonce,
) -> PeerInfo {
    let diallers = hello.nonce;
    let token = u128::from_le_bytes(diallers) ^ u128::from_le_bytes(acceptors);
    let cookie =
        format!("{:032x}{:032x}", u128::from_le_bytes(diallers), u128::from_le_bytes(acceptors));
    PeerInfo {
        peer: peer.member,
        boot: peer.boot,
        gateway: peer.gateway,
        version,
        purpose: hello.purpose,
        token: token.to_le_bytes(),
        cookie,
        lost: Vec::new(),
        name: None,
        credentials: None,
    }
}

fn check_certificate(
    certified: Option<&Certified>,
    insecure: bool,
    me: &SenderIdentity,
) -> Result<(), Rejection> {
    match certified {
        None if insecure => Ok(()),
        None => {
            Err(Rejection::new(Reason::Node, "the certificate names neither a node nor a client"))
        }
        Some(name) if name.cluster != me.cluster => Err(Rejection::new(
            Reason::Cluster,
            format!("the certificate belongs to {}", name.uri()),
        )),
        Some(_) => Ok(()),
    }
}

fn check_claim(
    certified: Option<&Certified>,
    speaker: &SenderIdentity,
    me: &SenderIdentity,
) -> Result<(), Rejection> {
    if speaker.cluster != me.cluster {
        let detail = format!("the peer belongs to cluster {:?}", speaker.cluster);
        return Err(Rejection::new(Reason::Cluster, detail));
    }
    let client = is_client(speaker.member);
    if let Some(name) = certified.filter(|name| !name.may_be(speaker.member)) {
        let reason =
            if name.is_client_certificate() == client { Reason::Node } else { Reason::Role };
        let detail = format!(
            "the peer claims to be {}, but its certificate names {}",
            speaker.member,
            name.uri()
        );
        return Err(Rejection::new(reason, detail));
    }
    if client && is_client(me.member) {
        return Err(Rejection::new(Reason::Role, "both sides are clients"));
    }
    if speaker.member.node.0 == 0 || speaker.member.incarnation == 0 {
        let detail = format!("{} is not a valid member id", speaker.member);
        return Err(Rejection::new(Reason::Node, detail));
    }
    if speaker.member.node == me.member.node && !client {
        let detail = if speaker.boot == me.boot {
            MYSELF
        } else {
            "another process uses this node's number"
        };
        return Err(Rejection::new(Reason::Myself, detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use duractor_journal::{Env, NodeId};
    use tokio::io::{join, sink};

    use super::*;
    use crate::net::link::{fixtures::Ones, peer_identity::FIRST_CLIENT};

    fn speaker(member: Member) -> SenderIdentity {
        let boot = u64::from(member.node.0);
        SenderIdentity { cluster: "shop".into(), member, boot, gateway: 0 }
    }

    /// A certificate's identity and its holder's claim are independent. If they were not compared,
    /// any client could vote in groups or reply in a node's name.
    #[test]
    fn node_and_client_certificates_are_not_interchangeable() {
        let (node, client) = (Member::new(2, 1), Member::new(FIRST_CLIENT + 2, 1));
        let (of_node, of_client) =
            (Certified::node("shop", NodeId(2)), Certified::client("shop", "web"));
        let me = speaker(Member::new(1, 1));
        let check = |name: &Certified, claim, me: &SenderIdentity| {
            check_claim(Some(name), &speaker(claim), me).map_err(|rejection| rejection.reason)
        };
        assert_eq!(check(&of_node, node, &me), Ok(()));
        assert_eq!(check(&of_client, client, &me), Ok(()));
        assert_eq!(check(&of_client, node, &me), Err(Reason::Role));
        assert_eq!(check(&of_node, client, &me), Err(Reason::Role));
        assert_eq!(check(&of_node, Member::new(3, 1), &me), Err(Reason::Node));
        // A client accepts only nodes as its peers.
        let me = speaker(Member::new(FIRST_CLIENT + 1, 1));
        assert_eq!(check(&of_node, node, &me), Ok(()));
        assert_eq!(check(&of_client, node, &me), Err(Reason::Role));
        assert_eq!(check(&of_client, client, &me), Err(Reason::Role));
    }

    #[tokio::test]
    async fn peer_without_data_lane_is_rejected() {
        let dialler = speaker(Member::new(2, 1));
        let (nonce, purpose) = ([9; 16], Purpose::Session);
        let hello = Hello { speaker: dialler, nonce, purpose, own_data: false };
        let mut input = Vec::new();
        send_message(&mut input, &hello).await.ok().unwrap();
        let wire = Box::new(join(Cursor::new(input), sink()));
        let secured = Secured::plain(wire);
        let (me, entropy) = (speaker(Member::new(1, 1)), Env::production().entropy);
        let met = accept(secured, &me, &*entropy, &|_: &PeerInfo| Ok(())).await;
        assert_eq!(met.err().map(|rejection| rejection.reason), Some(Reason::Protocol));
    }

    /// Returns a connection on which a peer that supports versions 1 to `highest` has sent these
    /// kinds and bodies.
    fn scripted(highest: u8, messages: [(u8, &[&[u8]]); 2]) -> Secured {
        let input = messages.map(|(kind, body)| {
            let body = body.concat();
            [&b"DURALINK"[..], &[kind, 1, 0, highest, 0, body.len() as u8, 0], &body].concat()
        });
        let wire = Box::new(join(Cursor::new(input.concat()), sink()));
        Secured::plain(wire)
    }

    #[tokio::test]
    async fn both_sides_keep_highest_common_version() {
        let (me, peer) = (speaker(Member::new(1, 1)), b"\x04shop\x02\x01\x07\x03");
        for (highest, agreed) in [(7, ProtocolVersion::V7), (99, ProtocolVersion::CURRENT)] {
            let dialer =
                scripted(highest, [(1, &[peer, &[9; 16], &[0, 1]]), (3, &[&[1; 16], &[0]])]);
            let accepted = accept(dialer, &me, &Ones, &|_: &PeerInfo| Ok(())).await;
            assert_eq!(accepted.ok().map(|(_, met, ())| met.version), Some(agreed));

            let acceptor = scripted(highest, [(2, &[peer, &[9; 16], &[1; 16]]), (4, &[&[1; 16]])]);
            let decide = |_: &PeerInfo| Ok(((), Vec::new()));
            let dialed = dial(acceptor, &me, Purpose::Session, &Ones, &decide).await;
            assert_eq!(dialed.ok().map(|(_, met, ())| met.version), Some(agreed));
        }
    }
}
