//! Reading lines from a file as editors and shells save it.

use std::io::{self, BufRead, BufReader, Cursor, Read};

/// The length of the longest line that an import accepts, without its line break: 32 MiB.
pub const MAX_LINE_BYTES: usize = 32 << 20;

const BOM: &str = "\u{feff}";
const BUFFER_BYTES: usize = 64 << 10;

/// The lines of a file that are not blank.
pub(super) struct Lines<'a> {
    input: BufReader<Box<dyn Read + 'a>>,
    buffer: Vec<u8>,
    /// The number of the line that was read last.
    pub(super) number: u64,
}

/// The result of reading a line.
pub(super) enum Next<'a> {
    Text(&'a str),
    Blank,
    Invalid(&'static str),
    /// The line exceeds the limit. The rest of it has not been read.
    TooLong,
    End,
}

pub(super) fn too_long() -> String {
    format!("the line is longer than the limit of {} MiB", MAX_LINE_BYTES >> 20)
}

impl<'a> Lines<'a> {
    /// Recognizes the encoding by the first bytes, of which JSON has an ASCII character.
    pub(super) fn new(mut input: impl Read + 'a) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(4).read_to_end(&mut start)?;
        let unit: Option<fn([u8; 2]) -> u16> = match start[..] {
            [0x1f, 0x8b, ..] => return Err(unsupported("compressed with gzip; decompress it")),
            [0x28, 0xb5, 0x2f, 0xfd] | [b'P', b'K', 3, 4] | [0xfd, b'7', b'z', b'X'] => {
                return Err(unsupported("a zstd, zip or xz archive; unpack it"));
            }
            [0xff, 0xfe, 0, 0] | [0, 0, 0xfe, 0xff] => {
                return Err(unsupported("in UTF-32; save it as UTF-8"));
            }
            [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => Some(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        let whole: Box<dyn Read + 'a> = Box::new(Cursor::new(start).chain(input));
        let text: Box<dyn Read + 'a> = match unit {
            None => whole,
            Some(unit) => Box::new(Utf16 { input: whole, unit, decoded: Cursor::default() }),
        };
        let input = BufReader::with_capacity(BUFFER_BYTES, text);
        Ok(Self { input, buffer: Vec::new(), number: 0 })
    }

    pub(super) fn read(&mut self) -> io::Result<Next<'_>> {
        self.buffer.clear();
        self.number += 1;
        let limit = MAX_LINE_BYTES + BOM.len() + "\r\n".len() + 1;
        if self.input.by_ref().take(limit as u64).read_until(b'\n', &mut self.buffer)? == 0 {
            self.number -= 1;
            return Ok(Next::End);
        }
        // Files that were concatenated have a byte order mark in the middle.
        let line = self.buffer.strip_prefix(BOM.as_bytes()).unwrap_or(&self.buffer);
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line.len() > MAX_LINE_BYTES {
            return Ok(Next::TooLong);
        }
        Ok(match str::from_utf8(line).map(str::trim) {
            Ok("") => Next::Blank,
            Ok(text) => Next::Text(text),
            Err(_) => Next::Invalid("the text is not valid UTF-8; save the file as UTF-8"),
        })
    }
}

fn unsupported(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the file is {what}"))
}

/// A reader that converts UTF-16 to UTF-8.
struct Utf16<'a> {
    input: Box<dyn Read + 'a>,
    unit: fn([u8; 2]) -> u16,
    decoded: Cursor<Vec<u8>>,
}

impl Utf16<'_> {
    fn units(&mut self, count: usize) -> io::Result<Vec<u16>> {
        let mut bytes = Vec::new();
        self.input.by_ref().take(2 * count as u64).read_to_end(&mut bytes)?;
        match bytes.as_chunks::<2>() {
            (units, []) => Ok(units.iter().map(|unit| (self.unit)(*unit)).collect()),
            _ => Err(unsupported("in UTF-16, and ends within a character")),
        }
    }
}

impl Read for Utf16<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.decoded.fill_buf()?.is_empty() {
            let mut units = self.units(BUFFER_BYTES)?;
            // Do not split a surrogate pair.
            if matches!(units.last(), Some(0xd800..=0xdbff)) {
                units.extend(self.units(1)?);
            }
            let mut bytes = Vec::with_capacity(units.len());
            for decoded in char::decode_utf16(units) {
                match decoded {
                    Ok(c) => bytes.extend(c.encode_utf8(&mut [0; 4]).as_bytes()),
                    // This is invalid in UTF-8 too, so the line is rejected with its number.
                    Err(_) => bytes.push(0xff),
                }
            }
            self.decoded = Cursor::new(bytes);
        }
        self.decoded.read(out)
    }
}
