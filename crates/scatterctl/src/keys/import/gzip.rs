//! Decompresses concatenated gzip files. Like `gzip`, it accepts the zeros with which block devices pad the last one.

use flate2::bufread::GzDecoder;
use std::io::{self, BufRead, Read};

/// Holds the decoder of the current file, or `None` after the last.
pub(super) struct Gzip<R>(Option<GzDecoder<R>>);

impl<R: BufRead> Gzip<R> {
    pub(super) fn new(input: R) -> Self {
        Self(Some(GzDecoder::new(input)))
    }
}

impl<R: BufRead> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.0.as_mut().map_or(Ok(0), |decoder| decoder.read(buffer))?;
            let Some(finished) = self.0.take_if(|_| length == 0 && !buffer.is_empty()) else { return Ok(length) };
            let mut rest = finished.into_inner();
            if matches!(rest.fill_buf()?, [1..=u8::MAX, ..]) {
                *self = Self::new(rest);
            } else if rest.bytes().find(|byte| !matches!(byte, Ok(0))).transpose()?.is_some() {
                return Err(io::Error::other("it has a gap of zero bytes"));
            }
        }
    }
}
