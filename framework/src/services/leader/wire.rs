//! Frames on [`Channel::Leader`](duractor_journal::transport::Channel::Leader), in the format of
//! [`frames`](crate::net::framing).

use bytes::Bytes;
use duractor_journal::Member;
use serde::{Deserialize, Serialize};

use super::error::{LeaderError, LeaderInfo};
use crate::{
    codec::CodecError,
    net::framing::{Rejection, open, pack, short, unpack},
};

const VERSION: u8 = 1;

/// A message between nodes about leader-only work.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Frame {
    Call(Call),
    /// The result of the call with this id.
    Reply {
        id: u64,
        reply: Result<Bytes, Rejection>,
    },
}

/// A call to a leader handler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) version: u16,
    /// The caller's remaining timeout in milliseconds.
    pub(super) timeout_ms: u64,
    pub(super) payload: Bytes,
}

/// Error details for a remote caller, beyond what every [`Rejection`] carries. Add new variants at
/// the end; a release that does not know one returns [`LeaderError::Remote`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum ErrorDetail {
    NotLeader { leader: Option<(u64, Option<String>)> },
    LeadershipLost,
    UnknownHandler(String),
    Failed { name: String, reason: String },
    Busy(u64),
    Timeout,
    UnknownVersion { name: String, version: u16, newest: u16 },
    Malformed { name: String, version: u16, reason: String },
}

impl ErrorDetail {
    fn of(error: LeaderError) -> Option<Self> {
        Some(match error {
            LeaderError::NotLeader { leader } => {
                let leader = leader.map(|leader| (leader.member.to_u64(), leader.address));
                Self::NotLeader { leader }
            }
            LeaderError::LeadershipLost => Self::LeadershipLost,
            LeaderError::UnknownHandler { name } => Self::UnknownHandler(name),
            LeaderError::Failed { name, reason } => Self::Failed { name, reason: short(reason) },
            LeaderError::Busy { limit } => Self::Busy(limit as u64),
            LeaderError::Timeout => Self::Timeout,
            // Another node will lead soon.
            LeaderError::ShuttingDown => Self::NotLeader { leader: None },
            LeaderError::Codec(CodecError::UnknownVersion { name, version, newest }) => {
                Self::UnknownVersion { name, version, newest }
            }
            LeaderError::Codec(CodecError::Malformed { name, version, reason }) => {
                Self::Malformed { name, version, reason: short(reason) }
            }
            LeaderError::Codec(_)
            | LeaderError::Reply { .. }
            | LeaderError::Unreachable { .. }
            | LeaderError::Remote { .. } => return None,
        })
    }
}

impl From<LeaderError> for Rejection {
    fn from(error: LeaderError) -> Self {
        let text = error.to_string();
        Rejection::new(error.commit_status(), error.is_transient(), text, ErrorDetail::of(error))
    }
}

impl Rejection {
    /// Converts this into the error for a caller that contacted `leader`.
    pub(super) fn leader_error(self, leader: Member) -> LeaderError {
        let Some(reason) = self.reason::<ErrorDetail>() else {
            let (effect, may_pass) = (self.effect(), self.is_transient);
            return LeaderError::Remote { leader, error: self.text, effect, may_pass };
        };
        match reason {
            ErrorDetail::NotLeader { leader } => {
                let info =
                    |(member, address)| LeaderInfo { member: Member::from_u64(member), address };
                LeaderError::NotLeader { leader: leader.map(info) }
            }
            ErrorDetail::LeadershipLost => LeaderError::LeadershipLost,
            ErrorDetail::UnknownHandler(name) => LeaderError::UnknownHandler { name },
            ErrorDetail::Failed { name, reason } => LeaderError::Failed { name, reason },
            ErrorDetail::Busy(limit) => LeaderError::Busy { limit: limit as usize },
            ErrorDetail::Timeout => LeaderError::Timeout,
            ErrorDetail::UnknownVersion { name, version, newest } => {
                CodecError::UnknownVersion { name, version, newest }.into()
            }
            ErrorDetail::Malformed { name, version, reason } => {
                CodecError::Malformed { name, version, reason }.into()
            }
        }
    }
}

impl Frame {
    pub(super) fn encode(&self) -> Result<Bytes, String> {
        match self {
            Frame::Call(call) => pack(VERSION, 1, call),
            Frame::Reply { id, reply } => pack(VERSION, 2, &(id, reply)),
        }
    }

    /// Decodes a frame. The error text is intended for the log.
    pub(super) fn decode(frame: &[u8]) -> Result<Self, String> {
        let (what, fields) = open(VERSION, frame)?;
        match what {
            1 => unpack(fields).map(Frame::Call),
            2 => unpack(fields).map(|(id, reply)| Frame::Reply { id, reply }),
            what => Err(format!("unknown frame kind {what}")),
        }
    }
}

/// Fuzz target: any frame that decodes must survive a round trip.
#[cfg(feature = "fuzzing")]
pub(crate) fn any_bytes(data: &[u8]) {
    let Ok(frame) = Frame::decode(data) else { return };
    let again = frame.encode().and_then(|bytes| Frame::decode(&bytes));
    assert_eq!(again.as_ref(), Ok(&frame));
    if let Frame::Reply { reply: Err(rejection), .. } = frame {
        drop(rejection.leader_error(Member::new(1, 1)));
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::CommitStatus;

    use super::*;

    /// Nodes of different releases exchange these frames, so the bytes must never change.
    #[test]
    fn frame_encodings_are_stable() {
        let call = Call {
            id: 7,
            name: "Report".into(),
            version: 1,
            timeout_ms: 5000,
            payload: Bytes::from_static(b"\x2a"),
        };
        let leader = LeaderInfo { member: Member::new(2, 1), address: Some("b:1".into()) };
        let not_leader = LeaderError::NotLeader { leader: Some(leader) };
        let frames: [(Frame, &[u8]); 3] = [
            (Frame::Call(call), b"\x01\x01\x07\x06Report\x01\x88\x27\x01\x2a"),
            (
                Frame::Reply { id: 7, reply: Ok(Bytes::from_static(b"\x02")) },
                b"\x01\x02\x07\x00\x01\x02",
            ),
            (
                Frame::Reply { id: 7, reply: Err(Rejection::from(not_leader)) },
                b"\x01\x02\x07\x01\x00\x01\x2athis node is not the leader; 2.1 is at b:1\
                  \x0c\x00\x01\x81\x80\x80\x80\x20\x01\x03b:1",
            ),
        ];
        for (frame, bytes) in frames {
            assert_eq!(frame.encode().as_deref(), Ok(bytes), "{frame:?}");
            assert_eq!(Frame::decode(bytes), Ok(frame));
        }
        assert!(Frame::decode(b"\x01\x09").is_err());
    }

    #[test]
    fn error_detail_encodings_are_stable() {
        let (name, reason) = (|| "n".to_owned(), || "r".to_owned());
        let details: [(ErrorDetail, &[u8]); 8] = [
            (ErrorDetail::NotLeader { leader: None }, b"\x00\x00"),
            (ErrorDetail::LeadershipLost, b"\x01"),
            (ErrorDetail::UnknownHandler(name()), b"\x02\x01n"),
            (ErrorDetail::Failed { name: name(), reason: reason() }, b"\x03\x01n\x01r"),
            (ErrorDetail::Busy(300), b"\x04\xac\x02"),
            (ErrorDetail::Timeout, b"\x05"),
            (
                ErrorDetail::UnknownVersion { name: name(), version: 2, newest: 1 },
                b"\x06\x01n\x02\x01",
            ),
            (
                ErrorDetail::Malformed { name: name(), version: 2, reason: reason() },
                b"\x07\x01n\x02\x01r",
            ),
        ];
        for (detail, bytes) in details {
            assert_eq!(postcard::to_stdvec(&detail).unwrap(), bytes, "{detail:?}");
            assert_eq!(unpack(bytes), Ok(detail));
        }
    }

    /// If a leader of an older release cannot decode a command, the caller gets the codec error.
    #[test]
    fn undecodable_command_is_not_retried() {
        let name = || "Report".to_owned();
        for error in [
            CodecError::UnknownVersion { name: name(), version: 2, newest: 1 },
            CodecError::Malformed { name: name(), version: 2, reason: "r".into() },
        ] {
            let received =
                Rejection::from(LeaderError::Codec(error.clone())).leader_error(Member::new(1, 1));
            assert!(matches!(received, LeaderError::Codec(same) if same == error), "{error:?}");
        }
    }

    /// A newer release may send error details that this one does not know.
    #[test]
    fn unknown_error_detail_falls_back_to_remote_error() {
        let frame = b"\x01\x02\x07\x01\x00\x01\x03new\x02\x63\x2a";
        let Ok(Frame::Reply { id: 7, reply: Err(rejection) }) = Frame::decode(frame) else {
            panic!("{frame:?}")
        };
        let received = rejection.leader_error(Member::new(1, 1));
        assert!(
            matches!(&received, LeaderError::Remote { error, .. } if error == "new"),
            "{received}"
        );
        assert_eq!((received.commit_status(), received.is_transient()), (CommitStatus::None, true));
    }

    #[test]
    fn remote_errors_keep_commit_status_and_transience() {
        let leader = Member::new(1, 1);
        let encode_error = CodecError::Encode { name: "n".into(), reason: "r".into() };
        let unreachable = |effect| LeaderError::Unreachable { leader, reason: "r".into(), effect };
        for error in [
            LeaderError::NotLeader { leader: None },
            LeaderError::LeadershipLost,
            LeaderError::UnknownHandler { name: "n".into() },
            LeaderError::Failed { name: "n".into(), reason: "r".into() },
            LeaderError::Reply { name: "n".into(), error: encode_error },
            LeaderError::Busy { limit: 3 },
            LeaderError::Timeout,
            LeaderError::ShuttingDown,
            unreachable(CommitStatus::None),
            unreachable(CommitStatus::Unknown),
        ] {
            let received = Rejection::from(error.clone()).leader_error(leader);
            let case = format!("{error:?} became {received:?}");
            assert_eq!(received.commit_status(), error.commit_status(), "{case}");
            assert_eq!(received.is_transient(), error.is_transient(), "{case}");
        }
    }
}
