//! The link wire format: handshake messages, followed by records.
//!
//! The header of a handshake message, up to and including its length, is the same in all versions:
//!
//! ```text
//! 0        8      9          11         13       15
//! ├────────┼──────┼──────────┼──────────┼────────┼──────────────┐
//! │DURALINK│ kind │ lowest   │ highest  │ length │ postcard ... │
//! │        │  u8  │ version  │ version  │  u16   │ ≤ 1024 bytes │
//! └────────┴──────┴──────────┴──────────┴────────┴──────────────┘
//! ```
//!
//! The dialer sends `Hello`, receives `Response`, sends `Confirm` and receives `Welcome`. Either
//! side may send `Refuse` instead, which ends the handshake. The session uses the highest version
//! in both sides' ranges.
//!
//! Records follow, either individually or batched into a control frame of the session:
//!
//! ```text
//! 0      1         2        6
//! ├──────┼─────────┼────────┼─────────┐
//! │ kind │ channel │ length │ bytes   │   numbers are little-endian
//! │  u8  │   u8    │  u32   │         │
//! └──────┴─────────┴────────┴─────────┘
//! ```
//!
//! Records of a later release's kinds, and frames for unknown channels, are skipped.

use duractor_journal::{
    Member,
    transport::{Priority, ProtocolVersion},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::rejection::{ConnectionRejectReason as Reason, Rejection};

const MAGIC: [u8; 8] = *b"DURALINK";
const PREFIX: usize = 15;
/// The maximum body length of a handshake message.
pub(crate) const MAX_MESSAGE: usize = 1024;

/// The remedy for two nodes whose releases are too far apart. It fits in a rejection's detail.
pub(crate) const UPGRADE_PROCEDURE: &str = "to upgrade by more than one release, stop all nodes \
    and then start each with the new release";

/// An inclusive range of protocol versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) lowest: u16,
    pub(crate) highest: u16,
}

/// The protocol versions that this node supports.
pub(crate) const SUPPORTED_VERSIONS: Versions =
    Versions { lowest: ProtocolVersion::OLDEST.0, highest: ProtocolVersion::CURRENT.0 };

impl Versions {
    /// Returns the highest version that both sides support.
    pub(crate) fn common(self, other: Self) -> Option<u16> {
        let highest = self.highest.min(other.highest);
        (highest >= self.lowest.max(other.lowest)).then_some(highest)
    }
}

/// A random number that is used once.
pub(crate) type Nonce = [u8; 16];

/// The id of a session, known only to its two sides.
pub(crate) type Token = [u8; 16];

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A new session.
    Session,
    /// The Data lane of this session.
    Data(Token),
    /// The Bulk lane of this session.
    Bulk(Token),
}

/// The sender's identity in `Hello` and `Response`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SenderIdentity {
    pub(crate) cluster: String,
    pub(crate) member: Member,
    /// A random id generated at process start.
    pub(crate) boot: u64,
    /// The gateway's actor id within the process.
    pub(crate) gateway: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) speaker: SenderIdentity,
    pub(crate) nonce: Nonce,
    pub(crate) purpose: Purpose,
    /// Always true. Without their own lane, Data frames would share the session's connection.
    pub(crate) own_data: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Response {
    pub(crate) speaker: SenderIdentity,
    pub(crate) nonce: Nonce,
    /// The dialer's nonce.
    pub(crate) echo: Nonce,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Confirm {
    /// The acceptor's nonce.
    pub(crate) echo: Nonce,
    /// The sessions with this peer that the dialer has lost, oldest first.
    pub(crate) lost: Vec<Token>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// The dialer's nonce.
    pub(crate) echo: Nonce,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Refuse {
    reason: u8,
    detail: String,
}

/// A handshake message.
pub(crate) trait Message: Serialize + DeserializeOwned {
    const KIND: u8;
}

impl Message for Hello {
    const KIND: u8 = 1;
}
impl Message for Response {
    const KIND: u8 = 2;
}
impl Message for Confirm {
    const KIND: u8 = 3;
}
impl Message for Welcome {
    const KIND: u8 = 4;
}
impl Message for Refuse {
    const KIND: u8 = 5;
}

/// The wire codes of the rejection reasons. Never change one.
const REASONS: [(u8, Reason); 17] = [
    (1, Reason::Crowded),
    (2, Reason::Deadline),
    (3, Reason::Closed),
    (4, Reason::Tls),
    (5, Reason::Certificate),
    (6, Reason::Protocol),
    (7, Reason::TooLong),
    (8, Reason::Version),
    (9, Reason::Cluster),
    (10, Reason::Node),
    (11, Reason::Replay),
    (12, Reason::Myself),
    (13, Reason::Duplicate),
    (14, Reason::NoSession),
    (15, Reason::Closing),
    (16, Reason::Clients),
    (17, Reason::Role),
];

fn encode<M: Message>(message: &M, versions: Versions) -> Result<Vec<u8>, Rejection> {
    let body = postcard::to_stdvec(message).map_err(|error| {
        Rejection::new(Reason::Protocol, format!("cannot encode a handshake message: {error}"))
    })?;
    let mut bytes = Vec::with_capacity(PREFIX + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.push(M::KIND);
    bytes.extend_from_slice(&versions.lowest.to_le_bytes());
    bytes.extend_from_slice(&versions.highest.to_le_bytes());
    bytes.extend_from_slice(&(body.len() as u16).to_le_bytes());
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

/// Sends a handshake message.
pub(crate) async fn send_message<S: AsyncWrite + Unpin, M: Message>(
    stream: &mut S,
    message: &M,
) -> Result<(), Rejection> {
    let bytes = encode(message, SUPPORTED_VERSIONS)?;
    stream.write_all(&bytes).await.map_err(classify_io_error)?;
    stream.flush().await.map_err(classify_io_error)
}

/// Sends the reason for a rejection to the peer, if it is still listening.
pub(crate) async fn send_rejection<S: AsyncWrite + Unpin>(stream: &mut S, rejection: &Rejection) {
    let reason = REASONS.iter().find(|(_, reason)| *reason == rejection.reason);
    let mut detail = rejection.detail.clone();
    while detail.len() > 200 {
        detail.pop();
    }
    let send_rejection = Refuse { reason: reason.map_or(0, |(number, _)| *number), detail };
    if send_message(stream, &send_rejection).await.is_ok() {
        let _ = stream.shutdown().await;
    }
}

/// Receives a handshake message, and returns it with the highest version that both sides support.
/// Reads nothing beyond the message, and does not read an oversized body.
pub(crate) async fn read_message<S: AsyncRead + Unpin, M: Message>(
    stream: &mut S,
) -> Result<(M, ProtocolVersion), Rejection> {
    let mut prefix = [0; PREFIX];
    // Check the magic first, so that other protocols are rejected without waiting for a full
    // header.
    stream.read_exact(&mut prefix[..MAGIC.len()]).await.map_err(classify_io_error)?;
    if prefix[..MAGIC.len()] != MAGIC {
        let detail = format!("the stream starts with {:02x?}", &prefix[..MAGIC.len()]);
        return Err(Rejection::new(Reason::Protocol, detail));
    }
    stream.read_exact(&mut prefix[MAGIC.len()..]).await.map_err(classify_io_error)?;
    let number = |at: usize| u16::from_le_bytes([prefix[at], prefix[at + 1]]);
    let kind = prefix[8];
    let theirs = Versions { lowest: number(9), highest: number(11) };
    let length = usize::from(number(13));
    if length > MAX_MESSAGE {
        return Err(Rejection::new(Reason::TooLong, format!("{length} bytes")));
    }
    let mut body = [0; MAX_MESSAGE];
    stream.read_exact(&mut body[..length]).await.map_err(classify_io_error)?;
    if kind == Refuse::KIND {
        let message: Refuse = decode(&body[..length])?;
        let reason = REASONS.iter().find(|(number, _)| *number == message.reason);
        let reason = reason.map_or(Reason::Other, |(_, reason)| *reason);
        return Err(Rejection::by_peer(reason, message.detail.escape_debug()));
    }
    let Some(version) = SUPPORTED_VERSIONS.common(theirs) else {
        let detail = format!(
            "the peer supports versions {} to {}, and this node {} to {}; {UPGRADE_PROCEDURE}",
            theirs.lowest, theirs.highest, SUPPORTED_VERSIONS.lowest, SUPPORTED_VERSIONS.highest
        );
        return Err(Rejection::new(Reason::Version, detail));
    };
    if kind != M::KIND {
        let detail = format!("unexpected handshake message of kind {kind}");
        return Err(Rejection::new(Reason::Protocol, detail));
    }
    Ok((decode(&body[..length])?, ProtocolVersion(version)))
}

fn decode<M: Message>(bytes: &[u8]) -> Result<M, Rejection> {
    postcard::from_bytes(bytes).map_err(|error| Rejection::new(Reason::Protocol, error))
}

/// Classifies an I/O error during the handshake.
pub(crate) fn classify_io_error(error: std::io::Error) -> Rejection {
    use rustls::{AlertDescription as Alert, Error};
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match tls {
        Some(Error::InvalidCertificate(_) | Error::NoCertificatesPresented) => {
            Rejection::new(Reason::Certificate, error)
        }
        Some(Error::AlertReceived(
            Alert::UnknownCA
            | Alert::BadCertificate
            | Alert::CertificateRequired
            | Alert::CertificateExpired
            | Alert::CertificateRevoked
            | Alert::CertificateUnknown
            | Alert::UnsupportedCertificate
            | Alert::DecryptError,
        )) => Rejection::by_peer(Reason::Certificate, error),
        Some(Error::AlertReceived(_)) => Rejection::by_peer(Reason::Tls, error),
        Some(_) => Rejection::new(Reason::Tls, error),
        None => Rejection::new(Reason::Closed, error),
    }
}

/// The length of a record header.
pub(crate) const RECORD_HEAD: usize = 6;

/// The type of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A frame of this class.
    Frame(Priority),
    /// The total bytes consumed in each class, as three 8-byte numbers.
    Credit,
    /// A heartbeat.
    Beat,
    /// The sender's new certificate.
    Renewal,
    /// A [compressed piece](super::lane_codec) of a lane's records.
    Compressed,
    /// The bytes of each class that were consumed but wait to be handled, in the form of `Credit`.
    Backlog,
    /// A kind that a later release added. The record is skipped, and uses no credit.
    Unknown(u8),
}

impl Kind {
    const fn number(self) -> u8 {
        match self {
            Self::Frame(Priority::Control) => 1,
            Self::Frame(Priority::Data) => 2,
            Self::Frame(Priority::Bulk) => 3,
            // Code 4 is retired. It denoted a fragment of a Data frame sent through the session.
            Self::Credit => 5,
            Self::Beat => 6,
            Self::Renewal => 7,
            Self::Compressed => 8,
            Self::Backlog => 9,
            Self::Unknown(number) => number,
        }
    }

    fn of(number: u8) -> Option<Self> {
        if number > Self::Backlog.number() {
            return Some(Self::Unknown(number));
        }
        [
            Self::Frame(Priority::Control),
            Self::Frame(Priority::Data),
            Self::Frame(Priority::Bulk),
            Self::Credit,
            Self::Beat,
            Self::Renewal,
            Self::Compressed,
            Self::Backlog,
        ]
        .into_iter()
        .find(|kind| kind.number() == number)
    }
}

/// A record header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Head {
    pub(crate) kind: Kind,
    pub(crate) channel: u8,
    pub(crate) length: usize,
}

impl Head {
    pub(crate) fn encode(self) -> [u8; RECORD_HEAD] {
        let length = (self.length as u32).to_le_bytes();
        [self.kind.number(), self.channel, length[0], length[1], length[2], length[3]]
    }

    /// Decodes a header, or returns `None` if it is malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let head: [u8; RECORD_HEAD] = bytes.get(..RECORD_HEAD)?.try_into().ok()?;
        let length = u32::from_le_bytes([head[2], head[3], head[4], head[5]]) as usize;
        Some(Self { kind: Kind::of(head[0])?, channel: head[1], length })
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;

    fn hello() -> Hello {
        let member = Member::new(2, 1);
        let speaker = SenderIdentity { cluster: "shop".into(), member, boot: 7, gateway: 3 };
        Hello { speaker, nonce: [9; 16], purpose: Purpose::Session, own_data: true }
    }

    /// Checks that a message is sent with this kind and body, and is read only from peers that
    /// have a version in common with this node.
    async fn check_golden<M: Message + PartialEq + Debug>(message: M, kind: u8, body: &[&[u8]]) {
        let body = body.concat();
        let golden = |lowest, highest| {
            [&b"DURALINK"[..], &[kind, lowest, 0, highest, 0, body.len() as u8, 0], &body].concat()
        };
        let mut sent = Vec::new();
        send_message(&mut sent, &message).await.ok().unwrap();
        assert_eq!(sent, golden(7, 7), "{message:?}");
        let read = async |lowest, highest| {
            read_message::<_, M>(&mut golden(lowest, highest).as_slice()).await
        };
        for (lowest, highest) in [(1, 7), (7, 7), (7, 9)] {
            let (read, version) = read(lowest, highest).await.unwrap();
            assert_eq!((&read, version), (&message, ProtocolVersion::V7));
        }
        let refused = read(1, 6).await.unwrap_err();
        assert!(refused.detail.ends_with(UPGRADE_PROCEDURE) && refused.detail.len() <= 200);
    }

    /// Nodes of different releases exchange these messages, so the bodies must never change.
    #[tokio::test]
    async fn handshake_matches_golden_bytes() {
        let sender = b"\x04shop\x02\x01\x07\x03";
        check_golden(hello(), 1, &[sender, &[9; 16], &[0, 1]]).await;
        for (purpose, tag) in [(Purpose::Data([5; 16]), 1), (Purpose::Bulk([5; 16]), 2)] {
            let lane = Hello { purpose, ..hello() };
            check_golden(lane, 1, &[sender, &[9; 16], &[tag], &[5; 16], &[1]]).await;
        }
        let response = Response { speaker: hello().speaker, nonce: [8; 16], echo: [9; 16] };
        check_golden(response, 2, &[sender, &[8; 16], &[9; 16]]).await;
        let confirm = Confirm { echo: [8; 16], lost: vec![[5; 16]] };
        check_golden(confirm, 3, &[&[8; 16], &[1], &[5; 16]]).await;
        check_golden(Welcome { echo: [9; 16] }, 4, &[&[9; 16]]).await;

        let mut sent = Vec::new();
        send_rejection(&mut sent, &Rejection::new(Reason::Cluster, "no")).await;
        assert_eq!(sent, b"DURALINK\x05\x07\x00\x07\x00\x04\x00\x09\x02no");
    }

    #[test]
    fn record_headers_match_golden_bytes() {
        for (kind, number) in [
            (Kind::Frame(Priority::Control), 1),
            (Kind::Frame(Priority::Data), 2),
            (Kind::Frame(Priority::Bulk), 3),
            (Kind::Credit, 5),
            (Kind::Beat, 6),
            (Kind::Renewal, 7),
            (Kind::Compressed, 8),
            (Kind::Backlog, 9),
        ] {
            assert_eq!(Head { kind, channel: 4, length: 300 }.encode(), [number, 4, 44, 1, 0, 0]);
        }
    }

    #[tokio::test]
    async fn version_mismatch_is_distinguished_from_garbage() {
        let later = Versions { lowest: 8, highest: 9 };
        let bytes = encode(&hello(), later).ok().unwrap();
        let rejection = read_message::<_, Hello>(&mut bytes.as_slice()).await.unwrap_err();
        assert_eq!(rejection.reason, Reason::Version);
        assert!(rejection.detail.contains("8 to 9"), "{}", rejection.detail);

        let rejection = read_message::<_, Hello>(&mut &[0_u8; 64][..]).await.unwrap_err();
        assert_eq!(rejection.reason, Reason::Protocol);
    }

    #[tokio::test]
    async fn oversized_message_is_rejected() {
        let mut bytes = encode(&hello(), SUPPORTED_VERSIONS).ok().unwrap();
        bytes[13..15].copy_from_slice(&1025_u16.to_le_bytes());
        let rejection = read_message::<_, Hello>(&mut bytes.as_slice()).await.unwrap_err();
        assert_eq!(rejection.reason, Reason::TooLong);
    }

    #[tokio::test]
    async fn rejection_reason_reaches_peer() {
        let mut bytes = Vec::new();
        send_rejection(&mut bytes, &Rejection::new(Reason::Cluster, "of shop")).await;
        let rejection = read_message::<_, Hello>(&mut bytes.as_slice()).await.unwrap_err();
        assert!(rejection.by_peer);
        assert_eq!((rejection.reason, rejection.detail.as_str()), (Reason::Cluster, "of shop"));
    }

    #[test]
    fn highest_common_version_is_chosen() {
        let of = |lowest, highest| Versions { lowest, highest };
        assert_eq!(of(1, 3).common(of(2, 5)), Some(3));
        assert_eq!(of(1, 1).common(of(2, 5)), None);
        assert_eq!(of(4, 9).common(of(2, 5)), Some(5));
    }

    #[test]
    fn record_headers_round_trip() {
        for number in 0..=255 {
            let Some(kind) = Kind::of(number) else { continue };
            let head = Head { kind, channel: 4, length: 70_000 };
            assert_eq!(Head::decode(&head.encode()), Some(head));
        }
        assert_eq!(Head::decode(&[0, 0, 0, 0, 0, 0]), None);
        assert_eq!(Head::decode(&[1, 0]), None);
    }
}
