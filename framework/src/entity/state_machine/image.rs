//! The format of an entity snapshot: the state, the deduplication window and the system state.
//!
//! ```text
//! format (1)   window (postcard: sequence of request id, seq, time, reply)   state (postcard)
//! format (2)   window   system state (postcard: sequence of section name, version, fields)   state
//! ```
//!
//! Format 2 is written only if the system state is not empty. The version of the state's schema is
//! stored in the snapshot's own header.

use bytes::Bytes;
use serde::Serialize;

use super::window::{CompletedRequest, DedupWindow};
use crate::{
    codec::write_state,
    entity::{
        erased::{BoxState, DynEntity},
        settings::EntitySettings,
        system_state::{Packed, SystemState},
    },
};

/// The format, stored in the first byte.
const PLAIN: u8 = 1;
const WITH_META: u8 = 2;

/// Encodes a snapshot.
pub(crate) fn encode<S: Serialize>(
    state: &S,
    window: &DedupWindow,
    meta: &SystemState,
) -> Result<Bytes, String> {
    encode_with(|out| write_state(state, out), window, meta)
}

/// Encodes a snapshot. `append_state` appends the encoded state to the bytes that precede it.
pub(crate) fn encode_with(
    append_state: impl FnOnce(Vec<u8>) -> Result<Bytes, String>,
    window: &DedupWindow,
    meta: &SystemState,
) -> Result<Bytes, String> {
    let text = |error: postcard::Error| error.to_string();
    let replied: Vec<&CompletedRequest> = window.iter().collect();
    let format = if meta.is_empty() { PLAIN } else { WITH_META };
    let mut out = postcard::to_extend(&replied, vec![format]).map_err(text)?;
    if !meta.is_empty() {
        let packed = meta.pack().map_err(|error| error.to_string())?;
        out = postcard::to_extend(&packed, out).map_err(text)?;
    }
    append_state(out)
}

/// Decodes a snapshot that was written with `version` of the state's schema. `Err` explains why the
/// snapshot is unusable, in which case the entity must recover from its events.
pub(crate) fn decode(
    entity: &dyn DynEntity,
    settings: &EntitySettings,
    version: u16,
    bytes: &[u8],
) -> Result<(BoxState, DedupWindow, SystemState), String> {
    read(entity, settings, (version, bytes), false)
}

/// Checks that a snapshot about to be saved will decode, leaving a margin of stack for later
/// releases.
pub(crate) fn check(
    entity: &dyn DynEntity,
    settings: &EntitySettings,
    version: u16,
    bytes: &[u8],
) -> Result<(), String> {
    read(entity, settings, (version, bytes), true).map(drop)
}

fn read(
    entity: &dyn DynEntity,
    settings: &EntitySettings,
    (version, bytes): (u16, &[u8]),
    is_new: bool,
) -> Result<(BoxState, DedupWindow, SystemState), String> {
    let Some((&format @ (PLAIN | WITH_META), rest)) = bytes.split_first() else {
        return Err("unknown snapshot format".to_owned());
    };
    let (replied, rest): (Vec<CompletedRequest>, &[u8]) = postcard::take_from_bytes(rest)
        .map_err(|e| format!("cannot decode the deduplication window: {e}"))?;
    let (meta, state) = if format == WITH_META {
        let taken = postcard::take_from_bytes::<Vec<Packed>>(rest);
        let (packed, state) = taken.map_err(|e| format!("cannot decode the system state: {e}"))?;
        (
            SystemState::unpack(packed)
                .map_err(|e| format!("cannot decode the system state: {e}"))?,
            state,
        )
    } else {
        (SystemState::default(), rest)
    };
    if version > settings.state_version {
        // Decoding it as an older version might succeed and produce the wrong state.
        return Err(format!("the state has version {version} and was written by a newer release"));
    }
    let state = if version == settings.state_version {
        match entity.decode_state(state, is_new) {
            Ok((state, [])) => state,
            Ok((_, rest)) => return Err(format!("{} trailing bytes after the state", rest.len())),
            Err(error) => return Err(format!("cannot decode the state: {error}")),
        }
    } else {
        let upgraded = entity.upgrade_state(version, state);
        upgraded.ok_or_else(|| format!("`upgrade_state` does not support version {version}"))?
    };
    let mut window = DedupWindow::default();
    replied.into_iter().for_each(|replied| window.restore(replied, settings));
    Ok((state, window, meta))
}
