//! Splits a JSON stream into punctuation and values, so that a document of any size needs only the memory of one entry.
//!
//! The scanner only finds the end of a value. `serde_json` validates and parses it.

use crate::keys::MAX_ERROR_CHARS;
use serde::de::DeserializeOwned;
use serde_json::error::Category;
use std::io::BufRead;

/// The maximum size of one JSON value. It is enough for Scatter's largest value, 8 MiB, in base64.
const MAX_ENTRY_BYTES: usize = 12 << 20;

const CUT_OFF: &str = "the export was cut off inside its JSON";

pub(super) struct Scanner<R> {
    input: R,
    /// The number of bytes consumed.
    pub(super) offset: u64,
    /// The line of the next byte.
    pub(super) line: u64,
}

impl<R: BufRead> Scanner<R> {
    pub(super) const fn new(input: R) -> Self {
        Self { input, offset: 0, line: 1 }
    }

    fn consume(&mut self, bytes: usize) {
        self.input.consume(bytes);
        self.offset += bytes as u64;
    }

    /// Skips whitespace, and returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, String> {
        loop {
            match self.input.fill_buf().map_err(|error| error.to_string())?.first() {
                Some(byte) if byte.is_ascii_whitespace() => self.line += u64::from(*byte == b'\n'),
                other => return Ok(other.copied()),
            }
            self.consume(1);
        }
    }

    /// Consumes `byte` if it is next.
    pub(super) fn accept(&mut self, byte: u8) -> Result<bool, String> {
        let is_next = self.peek()? == Some(byte);
        self.consume(is_next.into());
        Ok(is_next)
    }

    pub(super) fn expect(&mut self, byte: u8) -> Result<(), String> {
        if self.accept(byte)? {
            return Ok(());
        }
        let found = self.peek()?.ok_or(CUT_OFF)?;
        Err(format!("expected `{}`, found `{}`", byte.escape_ascii(), found.escape_ascii()))
    }

    pub(super) fn skip_byte_order_mark(&mut self) -> Result<(), String> {
        if self.accept(0xef)? {
            self.expect(0xbb)?;
            self.expect(0xbf)?;
        }
        Ok(())
    }

    /// Reads the name of a field and its colon.
    pub(super) fn field_name(&mut self) -> Result<String, String> {
        let name = self.value()?;
        self.expect(b':').map(|()| name)
    }

    pub(super) fn value<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        self.peek()?;
        parse(&self.complete(Vec::new(), 0)?)
    }

    /// Returns the text of an object whose opening brace and first field name have been read.
    pub(super) fn rest_of_object(&mut self, first_field: &str) -> Result<Vec<u8>, String> {
        self.complete(format!("{{{}:", serde_json::Value::from(first_field)).into_bytes(), 1)
    }

    /// Appends the rest of a value to `text`, which has `depth` open brackets.
    fn complete(&mut self, mut text: Vec<u8>, mut depth: usize) -> Result<Vec<u8>, String> {
        let (mut in_string, mut is_escaped) = (false, false);
        loop {
            let buffer = self.input.fill_buf().map_err(|error| error.to_string())?;
            if buffer.is_empty() {
                return Err(CUT_OFF.to_owned());
            }
            let end = buffer.iter().enumerate().find_map(|(at, byte)| {
                match byte {
                    _ if is_escaped => is_escaped = false,
                    b'"' => in_string = !in_string,
                    _ if in_string => is_escaped = *byte == b'\\',
                    b',' | b':' | b'}' | b']' if depth == 0 => return Some(at),
                    b'}' | b']' if depth == 1 => return Some(at + 1),
                    b'}' | b']' => depth -= 1,
                    b'{' | b'[' => depth += 1,
                    _ => self.line += u64::from(*byte == b'\n'),
                }
                None
            });
            let length = end.unwrap_or(buffer.len());
            if text.len() + length > MAX_ENTRY_BYTES {
                return Err(format!("an entry exceeds {MAX_ENTRY_BYTES} bytes"));
            }
            text.extend_from_slice(&buffer[..length]);
            self.consume(length);
            if end.is_some() {
                return Ok(text);
            }
        }
    }
}

/// Parses one value. The error omits the position within the value, which would be mistaken for one in the input.
pub(super) fn parse<T: DeserializeOwned>(text: &[u8]) -> Result<T, String> {
    serde_json::from_slice(text).map_err(|error| {
        let why = error.to_string().replace(&format!(" at line {} column {}", error.line(), error.column()), "");
        match error.classify() {
            Category::Data => format!("{why:.MAX_ERROR_CHARS$}"),
            Category::Eof => "invalid JSON: a field name or value is missing".to_owned(),
            Category::Syntax | Category::Io => format!("invalid JSON: {why}"),
        }
    })
}
