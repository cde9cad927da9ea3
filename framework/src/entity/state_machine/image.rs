//! The format of an entity snapshot: the state, the deduplication window and the system state.
//!
//! ```text
//! format (1)   window (postcard: sequence of request id, seq, time, reply)   state (postcard)
//! format (2)   window   system state (postcard: sequence of section name, version, fields)   state
//! format (3)   generation (8 bytes, little-endian)   an image of format 1 or 2
//! ```
//!
//! Format 2 is written only if the system state is not empty. Format 3 is written only after the
//! state's shape has changed without a new version. The version of the state's schema is stored in
//! the snapshot's own header.

use bytes::Bytes;

use super::window::CompletedRequest;
use crate::{
    codec::catalog::Generation,
    entity::{
        erased::{BoxState, DynEntity},
        settings::EntitySettings,
        system_state::{Packed, SystemState},
    },
};

/// The format, stored in the first byte.
const PLAIN: u8 = 1;
const WITH_META: u8 = 2;
const WITH_GENERATION: u8 = 3;

/// Encodes a snapshot of an encoded state.
pub(crate) fn encode(
    generation: Generation,
    state: &[u8],
    requests: &[CompletedRequest],
    meta: &SystemState,
) -> Result<Bytes, String> {
    let text = |error: postcard::Error| error.to_string();
    let mut out = Vec::new();
    if let Some(generation) = generation {
        out.push(WITH_GENERATION);
        out.extend(generation.to_le_bytes());
    }
    out.push(if meta.is_empty() { PLAIN } else { WITH_META });
    out = postcard::to_extend(requests, out).map_err(text)?;
    if !meta.is_empty() {
        let packed = meta.pack().map_err(|error| error.to_string())?;
        out = postcard::to_extend(&packed, out).map_err(text)?;
    }
    Ok([&out, state].concat().into())
}

/// Returns the generation of the shape that wrote a snapshot, and the image of format 1 or 2.
pub(crate) fn generation(bytes: &[u8]) -> (Generation, &[u8]) {
    match bytes.strip_prefix(&[WITH_GENERATION]).and_then(<[u8]>::split_first_chunk) {
        Some((generation, image)) => (Some(u64::from_le_bytes(*generation)), image),
        None => (None, bytes),
    }
}

/// Returns a snapshot with another generation.
pub(crate) fn with_generation(new: Generation, bytes: &[u8]) -> Bytes {
    let prefix = new.map(|new| [&[WITH_GENERATION][..], &new.to_le_bytes()].concat());
    [&prefix.unwrap_or_default()[..], generation(bytes).1].concat().into()
}

/// The parts of an image.
pub(crate) struct Parts<'a> {
    pub(crate) requests: Vec<CompletedRequest>,
    pub(crate) system: Vec<Packed>,
    pub(crate) state: &'a [u8],
}

/// Splits an image of format 1 or 2.
pub(crate) fn split(bytes: &[u8]) -> Result<Parts<'_>, String> {
    let Some((&format @ (PLAIN | WITH_META), rest)) = bytes.split_first() else {
        return Err("unknown snapshot format".to_owned());
    };
    let (requests, rest) = postcard::take_from_bytes(rest)
        .map_err(|e| format!("cannot decode the deduplication window: {e}"))?;
    let (system, state) = match format {
        PLAIN => (Vec::new(), rest),
        _ => postcard::take_from_bytes(rest)
            .map_err(|e| format!("cannot decode the system state: {e}"))?,
    };
    Ok(Parts { requests, system, state })
}

/// Checks that a decoded state used all of its bytes.
pub(super) fn whole_state(decoded: Result<(BoxState, &[u8]), String>) -> Result<BoxState, String> {
    match decoded {
        Ok((state, [])) => Ok(state),
        Ok((_, rest)) => Err(format!("{} trailing bytes after the state", rest.len())),
        Err(error) => Err(format!("cannot decode the state: {error}")),
    }
}

/// Decodes an image of format 1 or 2 that was written with `version` of the state's schema. `Err`
/// explains why the snapshot is unusable, in which case the entity must recover from its events.
pub(crate) fn decode(
    entity: &dyn DynEntity,
    settings: &EntitySettings,
    version: u16,
    bytes: &[u8],
) -> Result<(BoxState, Vec<CompletedRequest>, SystemState), String> {
    let Parts { requests, system, state } = split(bytes)?;
    let meta =
        SystemState::unpack(system).map_err(|e| format!("cannot decode the system state: {e}"))?;
    if version > settings.state_version {
        // Decoding it as an older version might succeed and produce the wrong state.
        return Err(format!("the state has version {version} and was written by a newer release"));
    }
    let state = if version == settings.state_version {
        whole_state(entity.decode_state(state))?
    } else {
        let upgraded = entity.upgrade_state(version, state);
        upgraded.ok_or_else(|| format!("`upgrade_state` does not support version {version}"))?
    };
    Ok((state, requests, meta))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_3_is_stable() {
        let image = encode(Some(0x0102), b"*", &[], &SystemState::default());
        let golden = b"\x03\x02\x01\0\0\0\0\0\0\x01\0*";
        assert_eq!(*image.unwrap(), *golden);
        let (generation, image) = generation(golden);
        assert_eq!((generation, split(image).unwrap().state), (Some(0x0102), &b"*"[..]));
    }
}
