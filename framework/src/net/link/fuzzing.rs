//! Fuzz targets for the bytes that peers and unauthenticated connections send. See
//! `crate::fuzzing`.

use std::{io::Cursor, sync::Arc};

use bytes::Bytes;
use duractor_journal::{
    Member, NodeId,
    transport::{Channel, Event, Receiver},
};
use futures_util::FutureExt;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio::io::{join, sink};

use super::{
    connection::Secured,
    fixtures::{Ones, link},
    handshake::{PeerInfo, accept, dial},
    lane_codec::Decoder,
    peer::Phase,
    peer_identity::Certified,
    receivers::Receivers,
    wire::{Purpose, SenderIdentity},
};

/// Fuzzes the handshake. The first byte selects the dialing side and the certificate, and the rest
/// is what the peer sends.
pub(crate) fn handshake(data: &[u8]) {
    let Some((how, input)) = data.split_first() else { return };
    let member = Member::new(1, 1);
    let me = SenderIdentity { cluster: "shop".into(), member, boot: 7, gateway: 3 };
    let certified = match how >> 1 {
        1 => Some(Certified::node("shop", NodeId(2))),
        2 => Some(Certified::client("shop", "web")),
        _ => None,
    };
    let wire = Box::new(join(Cursor::new(input.to_vec()), sink()));
    let secured = Secured {
        wire,
        insecure: certified.is_none(),
        certified: certified.clone(),
        credentials: None,
    };
    let met = if how & 1 == 0 {
        accept(secured, &me, &Ones, &|_: &PeerInfo| Ok(())).now_or_never()
    } else {
        dial(secured, &me, Purpose::Session, &Ones, &|_: &PeerInfo| Ok(((), Vec::new())))
            .now_or_never()
    };
    let met = met.expect("all of the peer's input is available");
    if let Ok((_, PeerInfo { peer, .. }, ())) = met {
        assert_ne!(peer.node, member.node);
        assert!(
            certified.is_none_or(|name| name.may_be(peer)),
            "{peer} was accepted with another member's certificate"
        );
    }
}

/// Fuzzes certificate parsing.
pub(crate) fn certificate(data: &[u8]) {
    let der = CertificateDer::from(data);
    let _ = Certified::of(Some(std::slice::from_ref(&der)));
    assert!(super::fingerprint::equivalents(&der).count() >= 1);
}

/// A receiver that counts the bytes that it gets.
#[derive(Default)]
struct CountingReceiver(Mutex<usize>);

impl Receiver for CountingReceiver {
    fn event(&self, event: Event) {
        if let Event::Frame { frame, .. } = event {
            *self.0.lock() += frame.len();
        }
    }
}

/// Fuzzes record parsing, both on a lane and in a session's control frame. The first byte sets how
/// many bytes arrive at a time.
pub(crate) fn records(data: &[u8]) {
    let Some((step, records)) = data.split_first() else { return };
    let limit = 64 << 20;
    let in_steps = lane(records.chunks(usize::from(*step) + 1), limit);
    assert_eq!(in_steps, lane([records].into_iter(), limit));

    let receivers = Arc::new(Receivers::default());
    let taken = Arc::new(CountingReceiver::default());
    receivers.set(Channel::Journal, taken.clone());
    let link = link(2, receivers);
    *link.phase() = Phase::Up;
    link.control_frame(records.to_vec().into());
    let _ = link.take_renewal().and_then(|record| super::renewal::Renewal::decode(&record));
    let taken = *taken.0.lock();
    assert!(taken <= records.len(), "received {taken} bytes from an input of {}", records.len());
}

/// Parses these pieces into records, each with its header and bytes. The flag is false if the input
/// was malformed.
fn lane<'a>(pieces: impl Iterator<Item = &'a [u8]>, limit: usize) -> (Vec<(String, Bytes)>, bool) {
    let mut decoder = Decoder::default();
    let mut found = Vec::new();
    for piece in pieces {
        decoder.received.extend_from_slice(piece);
        loop {
            match decoder.next(limit) {
                Ok(Some((head, bytes))) => found.push((format!("{head:?}"), bytes)),
                Ok(None) => break,
                Err(_) => return (found, false),
            }
        }
    }
    (found, true)
}
