//! Reading a response that consists of JSON lines, and ends with a marker.

use axum::body::{Body, Bytes};
use duractor::export::{MAX_LINE_BYTES, Marker};

use crate::client::Client;

pub(super) struct Lines<'a> {
    client: &'a Client,
    body: Body,
    unread: Bytes,
    line: Vec<u8>,
}

impl<'a> Lines<'a> {
    pub(super) fn new(client: &'a Client, body: Body) -> Self {
        Self { client, body, unread: Bytes::new(), line: Vec::new() }
    }

    /// Returns the next line with its line break, and the marker that it is, if any. Returns the cause
    /// if the response has broken off.
    pub(super) async fn next(&mut self) -> Result<(&[u8], Option<Marker>), String> {
        self.line.clear();
        while !self.line.ends_with(b"\n") {
            if self.unread.is_empty() {
                self.unread = self.client.next_bytes(&mut self.body).await?;
            }
            let piece = self.unread.split_inclusive(|byte| *byte == b'\n').next();
            let piece = self.unread.split_to(piece.map_or(0, <[u8]>::len));
            self.line.extend(if self.line.is_empty() { piece.trim_ascii_start() } else { &piece });
            if self.line.len() > MAX_LINE_BYTES + 1 {
                return Err("the response has a line that is too long".to_owned());
            }
        }
        let is_marker = self.line.starts_with(b"{\"export\"");
        Ok((&self.line, is_marker.then(|| serde_json::from_slice(&self.line).ok()).flatten()))
    }
}
