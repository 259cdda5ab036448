//! An external merge sort that keeps the highest version of each key, in ring order.

use super::data_file::ZSTD_LEVEL;
use scatter_protocol::chain::ttl_at;
use std::cmp::Reverse;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek as _, Write};

/// The maximum size of the rows that are sorted in memory.
pub(super) const MAX_BUFFER_BYTES: usize = 32 << 20;
/// The maximum number of runs in one merge. Each holds one row and one decompressor in memory.
const MAX_MERGED_RUNS: usize = 12;
/// The memory of a row apart from its bytes, including the allocator's share.
const ROW_OVERHEAD_BYTES: usize = 192;
/// A ring position consists of a hash of this size and the key.
const HASH_BYTES: usize = 8;

/// One version of a key.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(super) struct Row {
    pub(super) position: Vec<u8>,
    pub(super) version: u64,
    /// `None` for a delete, and for a key that backups leave out.
    pub(super) value: Option<Vec<u8>>,
    pub(super) meta: Vec<u8>,
    /// The TTL that remained at `received_ms`. That of a bound key begins only when the key is restored.
    pub(super) ttl_ms: Option<u64>,
    pub(super) received_ms: u64,
    pub(super) has_session: bool,
    /// True for a delete that the TTL has caused.
    pub(super) is_expiry: bool,
}

impl Row {
    pub(super) fn key(&self) -> &[u8] {
        &self.position[HASH_BYTES..]
    }

    pub(super) fn size(&self) -> usize {
        ROW_OVERHEAD_BYTES + self.position.len() + self.value.as_ref().map_or(0, Vec::len) + self.meta.len()
    }

    /// Returns the TTL that remains at a time, or `None` if the key has no TTL or has expired.
    pub(super) fn ttl_at(&self, at_ms: u64) -> Option<u64> {
        let start_ms = if self.has_session { at_ms } else { self.received_ms };
        ttl_at(self.ttl_ms?, start_ms, at_ms).map(|ttl_ms| ttl_ms.min(crate::duration::MAX_TTL_MS))
    }

    pub(super) fn exists_at(&self, at_ms: u64) -> bool {
        self.value.is_some() && (self.ttl_ms.is_none() || self.ttl_at(at_ms).is_some())
    }

    fn order(&self) -> (&[u8], Reverse<u64>) {
        (&self.position, Reverse(self.version))
    }

    fn write(&self, out: &mut impl Write) -> io::Result<()> {
        out.write_all(&[self.value.is_some(), self.ttl_ms.is_some(), self.has_session, self.is_expiry].map(u8::from))?;
        out.write_all([self.version, self.ttl_ms.unwrap_or(0), self.received_ms].map(u64::to_le_bytes).as_flattened())?;
        for bytes in [&self.position[..], self.value.as_deref().unwrap_or_default(), &self.meta[..]] {
            out.write_all(&(bytes.len() as u32).to_le_bytes())?;
            out.write_all(bytes)?;
        }
        Ok(())
    }

    fn read(input: &mut impl BufRead) -> io::Result<Option<Self>> {
        if input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let (mut flags, mut numbers) = ([0; 4], [[0; 8]; 3]);
        input.read_exact(&mut flags)?;
        input.read_exact(numbers.as_flattened_mut())?;
        let [has_value, has_ttl, has_session, is_expiry] = flags.map(|flag| flag != 0);
        let [version, ttl_ms, received_ms] = numbers.map(u64::from_le_bytes);
        let mut bytes = || -> io::Result<Vec<u8>> {
            let mut length = [0; 4];
            input.read_exact(&mut length)?;
            let mut bytes = vec![0; u32::from_le_bytes(length) as usize];
            input.read_exact(&mut bytes).map(|()| bytes)
        };
        let (position, value, meta) = (bytes()?, bytes()?, bytes()?);
        let (value, ttl_ms) = (has_value.then_some(value), has_ttl.then_some(ttl_ms));
        Ok(Some(Self { position, version, value, meta, ttl_ms, received_ms, has_session, is_expiry }))
    }
}

/// Sorted rows of distinct keys in a temporary file. The file has no name, so even `kill -9` frees it.
pub(super) struct Run(File);

impl Run {
    fn write(sorted: impl Iterator<Item = io::Result<Row>>) -> io::Result<Self> {
        let mut encoder = zstd::Encoder::new(tempfile::tempfile()?, ZSTD_LEVEL)?;
        encoder.include_checksum(true)?;
        let (mut out, mut last) = (BufWriter::new(encoder), Vec::new());
        for row in sorted {
            let row = row?;
            if row.position != last {
                row.write(&mut out)?;
                last = row.position;
            }
        }
        Ok(Self(out.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?))
    }

    /// Reads from the start. Only one reader may be in use, because all share the file's offset.
    pub(super) fn reader(&self) -> io::Result<Reader<'_>> {
        (&self.0).rewind()?;
        let mut input = BufReader::new(zstd::Decoder::new(&self.0)?);
        Ok(Reader { head: Row::read(&mut input)?, input })
    }
}

pub(super) struct Reader<'a> {
    input: BufReader<zstd::Decoder<'static, BufReader<&'a File>>>,
    /// The row that `pop` returns next.
    pub(super) head: Option<Row>,
}

impl Reader<'_> {
    pub(super) fn pop(&mut self) -> io::Result<Option<Row>> {
        Ok(std::mem::replace(&mut self.head, Row::read(&mut self.input)?))
    }
}

pub(super) struct Sorter {
    max_bytes: usize,
    bytes: usize,
    buffer: Vec<Row>,
    /// Each run with the number of merges that have led to it, in descending order of that number.
    runs: Vec<(u32, Run)>,
}

impl Sorter {
    pub(super) const fn new(max_bytes: usize) -> Self {
        Self { max_bytes, bytes: 0, buffer: Vec::new(), runs: Vec::new() }
    }

    pub(super) fn push(&mut self, row: Row) -> io::Result<()> {
        self.bytes += row.size();
        self.buffer.push(row);
        if self.bytes >= self.max_bytes { self.spill() } else { Ok(()) }
    }

    pub(super) fn finish(mut self) -> io::Result<Run> {
        self.spill()?;
        while self.runs.len() > 1 {
            self.merge_last_runs()?;
        }
        Ok(self.runs.remove(0).1)
    }

    fn spill(&mut self) -> io::Result<()> {
        self.buffer.sort_unstable_by(|a, b| a.order().cmp(&b.order()));
        self.runs.push((0, Run::write(self.buffer.drain(..).map(Ok))?));
        self.bytes = 0;
        while self.runs.last_chunk::<MAX_MERGED_RUNS>().is_some_and(|[first, .., last]| first.0 == last.0) {
            self.merge_last_runs()?;
        }
        Ok(())
    }

    fn merge_last_runs(&mut self) -> io::Result<()> {
        let runs = self.runs.split_off(self.runs.len().saturating_sub(MAX_MERGED_RUNS));
        let mut readers = runs.iter().map(|(_, run)| run.reader()).collect::<io::Result<Vec<_>>>()?;
        let merged = Run::write(std::iter::from_fn(|| {
            let heads = readers.iter().enumerate().filter_map(|(at, reader)| Some((reader.head.as_ref()?.order(), at)));
            let (_, lowest) = heads.min()?;
            readers[lowest].pop().transpose()
        }))?;
        self.runs.push((runs[0].0 + 1, merged));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highest_versions_survive_several_levels_of_merges() {
        let row = |version: u64| Row {
            position: vec![(version % 100) as u8; 9],
            version,
            value: (version % 3 == 1).then(|| vec![7; version as usize % 4]),
            meta: vec![1; version as usize % 2],
            ttl_ms: (version % 5 == 1).then_some(version + 1),
            received_ms: version + 2,
            has_session: version % 7 == 1,
            is_expiry: version % 11 == 1,
        };
        let mut sorter = Sorter::new(3 * ROW_OVERHEAD_BYTES);
        for nth in 0..1000 {
            sorter.push(row(nth * 617 % 1000)).unwrap();
            assert!(sorter.buffer.len() < 3 && sorter.runs.len() < 3 * MAX_MERGED_RUNS);
        }
        let run = sorter.finish().unwrap();
        let mut reader = run.reader().unwrap();
        assert!(std::iter::from_fn(|| reader.pop().unwrap()).eq((900..1000).map(row)));
        assert_eq!(Sorter::new(1).finish().unwrap().reader().unwrap().pop().unwrap(), None);
    }
}
