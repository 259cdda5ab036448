//! Finds the damaged blocks of an SST file, and replaces them with empty blocks.
//!
//! RocksDB can neither skip a damaged block nor drop a file from level 0, so one such block would stop compactions for
//! good. This module therefore reads the file itself. It supports only the format that [`super::opening`] selects:
//! version 6, with XXH3 checksums, LZ4 and an index of one block. It reports any other file as unusable.
//!
//! ```text
//! data blocks | filter | index | range tombstones | properties | metaindex | footer
//! ```
//!
//! Each block is followed by its compression type and its checksum. The metaindex locates the blocks after the data.

use bytes::Bytes;
use rocksdb::LiveFile;
use scatter_core::group::{StoreSpan, is_tablet_data};
use std::fs::File;
use std::io::{Error, ErrorKind, Result};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

const FOOTER_BYTES: u64 = 53;
/// The start of a footer: the checksum type XXH3, and a magic number.
const FOOTER_START: [u8; 5] = [4, 0x3e, 0, 0x7a, 0];
/// The end of a footer: the format version 6, and a magic number.
const FOOTER_END: [u8; 12] = [6, 0, 0, 0, 0xf7, 0xcf, 0xf4, 0x85, 0xb7, 0x41, 0xe2, 0x88];
const TRAILER_BYTES: u64 = 5;
const UNCOMPRESSED: u8 = 0;
const LZ4: u8 = 4;
/// The factor with which a checksum covers the compression type.
const TYPE_FACTOR: u32 = 0x6b90_83d9;
/// The size of the sequence number and the record type after a key.
const KEY_SUFFIX_BYTES: usize = 8;

/// The start of an empty data block: an empty key, with which a binary search can compare.
const EMPTY_START: [u8; 12] = [0, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// The end of an empty data block: one restart point at offset 0, and a separate section of values that also starts at
/// offset 0. No entry precedes that section, so the block is empty at any size.
const EMPTY_END: [u8; 12] = [0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0x10];

/// The place of a block in its file, without the trailer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) offset: u64,
    bytes: u64,
    is_index: bool,
}

/// The contents of a file's metaindex.
struct Layout {
    index: Block,
    /// The number of bytes after each key in the index.
    suffix_bytes: usize,
    /// The other blocks without which RocksDB cannot open the file.
    required: Vec<Block>,
}

/// Returns the span of all keys in a file.
pub(super) fn key_span(table: &LiveFile) -> StoreSpan {
    (table.start_key.clone().unwrap_or_default(), [table.end_key.clone().unwrap_or_default(), vec![0]].concat())
}

/// An open SST file.
pub(super) struct TableFile {
    file: File,
    bytes: u64,
    /// The number that makes the checksums of each file different.
    salt: u32,
    metaindex: Block,
    footer: [u8; FOOTER_BYTES as usize],
}

impl TableFile {
    /// Opens a file that should have `bytes` bytes. All methods fail with [`ErrorKind::InvalidData`] if the damage is
    /// not confined to data blocks, the index and the filter.
    pub(super) fn open(path: &Path, bytes: u64) -> Result<Self> {
        Self::new(File::options().read(true).write(true).open(path)?, bytes)
    }

    /// Like [`Self::open`], for a file that may be read-only.
    pub(super) fn new(file: File, bytes: u64) -> Result<Self> {
        if file.metadata()?.len() != bytes {
            return Err(unusable("size"));
        }
        let (mut footer, at) = ([0; FOOTER_BYTES as usize], bytes.saturating_sub(FOOTER_BYTES));
        file.read_exact_at(&mut footer, at)?;
        let number = |at: usize| u32::from_le_bytes([footer[at], footer[at + 1], footer[at + 2], footer[at + 3]]);
        let (checksum, salt, metaindex_bytes) = (number(5), number(9), u64::from(number(13)));
        let metaindex = Block {
            offset: at.saturating_sub(metaindex_bytes + TRAILER_BYTES),
            bytes: metaindex_bytes,
            is_index: false,
        };
        let table = Self { file, bytes, salt, metaindex, footer };
        footer[5..9].fill(0);
        let is_known = footer.starts_with(&FOOTER_START) && footer.ends_with(&FOOTER_END);
        if is_known && table.checksum(at, &footer) == checksum { Ok(table) } else { Err(unusable("footer")) }
    }

    /// Returns each damaged block with the keys that it may have held. `keys` is the span of the whole file.
    pub(super) fn damaged_blocks(&self, keys: &StoreSpan) -> Result<Vec<(Block, StoreSpan)>> {
        let layout = self.layout()?;
        let Some(blocks) = self.data_blocks(&layout, keys)? else { return Ok(vec![(layout.index, keys.clone())]) };
        let mut damaged = Vec::new();
        for (block, span) in blocks {
            if !self.is_intact(block, &self.read(block)?) {
                damaged.push((block, span));
            }
        }
        Ok(damaged)
    }

    /// Returns the offsets and bytes of the intact blocks whose loss could not be confined, and then of the footer.
    pub(super) fn metadata(&self, keys: &StoreSpan) -> Result<Vec<(u64, Bytes)>> {
        let layout = self.layout()?;
        let mut blocks = layout.required.clone();
        if !is_tablet_data(keys) {
            let data = self.data_blocks(&layout, keys)?.into_iter().flatten();
            blocks.extend(data.take_while(|(_, span)| !is_tablet_data(span)).map(|(block, _)| block));
            blocks.push(layout.index);
        }
        let mut parts = Vec::new();
        for block in blocks {
            let stored = self.read(block)?;
            parts.extend(self.is_intact(block, &stored).then(|| (block.offset, stored.into())));
        }
        parts.push((self.bytes - FOOTER_BYTES, Bytes::copy_from_slice(&self.footer)));
        Ok(parts)
    }

    fn layout(&self) -> Result<Layout> {
        let (mut index, mut suffix_bytes, mut required) = (None, KEY_SUFFIX_BYTES, vec![self.metaindex]);
        let metaindex = self.contents(self.metaindex)?.ok_or_else(|| unusable("metaindex"))?;
        for (name, mut value) in entries(&metaindex, false).ok_or_else(|| unusable("metaindex"))? {
            let block = take_block(&mut value).ok_or_else(|| unusable("metaindex"))?;
            if name == b"rocksdb.index" {
                index = Some(Block { is_index: true, ..block });
            } else if !name.starts_with(b"fullfilter.") {
                // RocksDB does without a damaged filter, but needs the other blocks.
                required.push(block);
                let contents = self.contents(block)?.ok_or_else(|| unusable(&String::from_utf8_lossy(&name)))?;
                let properties = entries(&contents, false).filter(|_| name == b"rocksdb.properties");
                let mut properties = properties.into_iter().flatten();
                if properties.any(|(name, value)| name == b"rocksdb.index.key.is.user.key" && value == [1]) {
                    suffix_bytes = 0;
                }
            }
        }
        Ok(Layout { index: index.ok_or_else(|| unusable("metaindex"))?, suffix_bytes, required })
    }

    /// Returns each data block with the keys that it may hold, or `None` if the index is damaged.
    fn data_blocks(&self, layout: &Layout, keys: &StoreSpan) -> Result<Option<Vec<(Block, StoreSpan)>>> {
        let Some(index) = self.contents(layout.index)? else { return Ok(None) };
        let (mut blocks, mut start, suffix_bytes) = (Vec::new(), keys.0.clone(), layout.suffix_bytes);
        // An index key is at least the last key of its block, and at most the first key of the next block.
        for (mut bound, mut value) in entries(&index, true).ok_or_else(|| unusable("index"))? {
            bound.truncate(bound.len().saturating_sub(suffix_bytes));
            let block = take_block(&mut value).ok_or_else(|| unusable("index"))?;
            blocks.push((block, (start, [&bound[..], &[0]].concat().min(keys.1.clone()))));
            // Only the versions of one key can continue in the next block, and the index then has suffixes.
            start = if suffix_bytes == 0 { [&bound[..], &[0]].concat() } else { bound };
        }
        Ok(Some(blocks))
    }

    /// Returns a block as it is stored, with its trailer.
    pub(super) fn read(&self, block: Block) -> Result<Vec<u8>> {
        if block.offset.saturating_add(block.bytes).saturating_add(TRAILER_BYTES) > self.bytes {
            return Err(unusable("index"));
        }
        let mut stored = vec![0; (block.bytes + TRAILER_BYTES) as usize];
        self.file.read_exact_at(&mut stored, block.offset).map(|()| stored)
    }

    /// Durably replaces a block with an uncompressed block of the same size that has no entries.
    pub(super) fn clear(&self, block: Block) -> Result<()> {
        // Zeros are an empty index. RocksDB 11.8 crashes on a lookup in a data block of zeros.
        let mut stored = vec![0; block.bytes as usize];
        if !block.is_index {
            let padding =
                stored.len().checked_sub(EMPTY_START.len() + EMPTY_END.len()).ok_or_else(|| unusable("index"))?;
            stored = [&EMPTY_START[..], &stored[..padding], &EMPTY_END].concat();
        }
        stored.push(UNCOMPRESSED);
        stored.extend(self.checksum(block.offset, &stored).to_le_bytes());
        self.file.write_all_at(&stored, block.offset)?;
        self.file.sync_data()
    }

    /// Returns the uncompressed contents of a block, or `None` if it is damaged.
    fn contents(&self, block: Block) -> Result<Option<Vec<u8>>> {
        let stored = self.read(block)?;
        let (contents, trailer) = stored.split_at(block.bytes as usize);
        match trailer[0] {
            _ if !self.is_intact(block, &stored) => Ok(None),
            UNCOMPRESSED => Ok(Some(contents.to_vec())),
            LZ4 => decompress(contents).map(Some).ok_or_else(|| unusable("compression")),
            _ => Err(unusable("compression")),
        }
    }

    fn is_intact(&self, block: Block, stored: &[u8]) -> bool {
        let (covered, checksum) = stored.split_at(block.bytes as usize + 1);
        checksum == self.checksum(block.offset, covered).to_le_bytes()
    }

    fn checksum(&self, offset: u64, covered: &[u8]) -> u32 {
        let Some((last, rest)) = covered.split_last() else { return 0 };
        let plain = xxhash_rust::xxh3::xxh3_64(rest) as u32 ^ u32::from(*last).wrapping_mul(TYPE_FACTOR);
        let place = self.salt ^ (offset as u32).wrapping_add((offset >> 32) as u32);
        plain.wrapping_add(if self.salt == 0 { 0 } else { place })
    }
}

fn unusable(part: &str) -> Error {
    Error::new(ErrorKind::InvalidData, format!("the file's {part} is damaged or has an unknown format"))
}

/// Returns the keys and values of a block. An index omits the lengths of its values, each of which is a [`Block`].
fn entries(block: &[u8], is_index: bool) -> Option<Vec<(Vec<u8>, &[u8])>> {
    let (rest, restarts) = block.split_last_chunk()?;
    // The upper bits are flags.
    let restarts = (u32::from_le_bytes(*restarts) & 0x0fff_ffff) as usize;
    let mut rest = if restarts == 0 { &[] } else { &rest[..rest.len().checked_sub(restarts * 4)?] };
    let (mut entries, mut key) = (Vec::new(), Vec::new());
    while !rest.is_empty() {
        let (shared, own) = (take_number(&mut rest)? as usize, take_number(&mut rest)? as usize);
        let length = if is_index { None } else { Some(take_number(&mut rest)? as usize) };
        if is_index && shared > 0 {
            return None;
        }
        key.truncate(shared);
        key.extend_from_slice(rest.split_off(..own)?);
        let mut after = rest;
        let length = length.or_else(|| take_block(&mut after).map(|_| rest.len() - after.len()))?;
        entries.push((key.clone(), rest.split_off(..length)?));
    }
    Some(entries)
}

fn take_block(bytes: &mut &[u8]) -> Option<Block> {
    Some(Block { offset: take_number(bytes)?, bytes: take_number(bytes)?, is_index: false })
}

/// Decodes a variable-length integer.
fn take_number(bytes: &mut &[u8]) -> Option<u64> {
    let length = bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1;
    Some(bytes.split_off(..length)?.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
}

/// Decodes an uncompressed size and an LZ4 block, which alternates between literal bytes and copies of earlier output.
fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let take_length = |input: &mut &[u8], nibble: u8| {
        let more = if nibble == 15 { input.iter().position(|byte| *byte < 255)? + 1 } else { 0 };
        Some(usize::from(nibble) + input.split_off(..more)?.iter().copied().map(usize::from).sum::<usize>())
    };
    let (size, mut output) = (take_number(&mut input)? as usize, Vec::new());
    while output.len() <= size {
        let token = *input.split_off_first()?;
        let literals = take_length(&mut input, token >> 4)?;
        output.extend_from_slice(input.split_off(..literals)?);
        let Some(distance) = input.split_off(..2) else { break };
        let from = output.len().checked_sub(usize::from(u16::from_le_bytes([distance[0], distance[1]])))?;
        for at in from..from + 4 + take_length(&mut input, token & 15)? {
            output.push(*output.get(at)?);
        }
    }
    (output.len() == size).then_some(output)
}
