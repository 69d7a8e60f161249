//! `corelog log dump`: prints the contents of one file of a data directory.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use protocol::batch::compress::{Compression, decompress};
use protocol::batch::records::Records;
use protocol::batch::{BatchHeader, HEADER_BYTES, RawBatch};

use super::bytes::{BLOCK, FieldReader, u32_at, u64_at, uuid_text};
use super::entry::{self, Entry};
use super::overlay::{Overlay, SegmentBytes};
use super::segment::header_at;
use super::{checkpoint, index, ring, superblock};

/// Maximum decompressed size of a batch whose records are printed.
const UNPACKED_BYTES_MAX: usize = 256 << 20;

/// Whether to print only batch headers, or records as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Detail {
    Batches,
    Records,
}

/// Writes the contents of `path` to `out` as text.
///
/// # Errors
/// Fails if reading or writing fails, or if the file name is not one used in a data directory.
pub(crate) fn dump(path: &Path, detail: Detail, out: &mut impl Write) -> io::Result<()> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let other =
        || io::Error::new(io::ErrorKind::InvalidInput, "this is not a file of a data directory");
    if name == "manifest" {
        manifest(&std::fs::read(path)?, out)
    } else if name == "superblock" {
        superblocks(&std::fs::read(path)?, out)
    } else if name.starts_with("checkpoint-") {
        checkpoints(&std::fs::read(path)?, out)
    } else if name.starts_with("ring-") {
        groups(path, &std::fs::read(path)?, out)
    } else {
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("log") => batches(path, detail, out),
            Some("index") => pages(&std::fs::read(path)?, out),
            Some(_) | None => Err(other()),
        }
    }
}

fn manifest(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    let Some(block) = bytes.get(..BLOCK) else {
        return writeln!(out, "shorter than a block");
    };
    let uuid: [u8; 16] = block[16..32].try_into().expect("sixteen bytes");
    let length = usize::from(FieldReader(&block[40..]).u16().unwrap_or(0)).min(BLOCK - 46);
    writeln!(
        out,
        "version {} directory {} broker {} shards {} in journal set {} cluster {:?}",
        u32_at(block, 8),
        uuid_text(uuid),
        u32_at(block, 32).cast_signed(),
        u32_at(block, 36),
        u32_at(block, 42 + length),
        String::from_utf8_lossy(&block[42..42 + length]),
    )
}

fn superblocks(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    for (copy, block) in bytes.as_chunks::<BLOCK>().0.iter().enumerate() {
        match superblock::parse(block, u32_at(block, 40)) {
            Ok(found) => writeln!(
                out,
                "copy {copy}: journal {} sequence {} {} journal files of {} checkpoint {} replay at {} (group {}) durable {} incarnation {}",
                uuid_text(found.uuid),
                found.sequence,
                found.ring_files,
                found.ring_file_bytes,
                found.checkpoint,
                found.replay_position,
                found.replay_sequence,
                found.durable_position,
                found.incarnation,
            )?,
            Err(what) => writeln!(out, "copy {copy}: {what}")?,
        }
    }
    Ok(())
}

fn checkpoints(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    let uuid = bytes.get(16..32).and_then(|uuid| uuid.try_into().ok()).unwrap_or_default();
    let number = if bytes.len() >= 40 { u64_at(bytes, 32) } else { 0 };
    match checkpoint::parse(bytes, number, uuid) {
        Err((position, what)) => writeln!(out, "at {position}: {what}"),
        Ok(partitions) => {
            writeln!(out, "checkpoint {number} of journal {}", uuid_text(uuid))?;
            partitions.iter().try_for_each(|partition| dump_partition(partition, out))
        }
    }
}

fn dump_partition(partition: &checkpoint::Partition, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "log {} = {}/{} state {} as of group {}: offsets {}..{} high watermark {} epoch {} compacted to {} epochs {:?} quarantined {:?}",
        partition.log,
        uuid_text(partition.topic),
        partition.index,
        partition.state,
        partition.as_of,
        partition.log_start,
        partition.log_end,
        partition.high_watermark,
        partition.leader_epoch,
        partition.cleaned,
        partition.epochs,
        partition.quarantined,
    )?;
    partition.segments.iter().try_for_each(|segment| {
        writeln!(
            out,
            "  segment {} to {} generation {}: {} bytes, {} flushed, {} index pages, {} entries",
            segment.base,
            segment.end,
            segment.generation,
            segment.length,
            segment.flushed,
            segment.index_pages,
            segment.entries.len(),
        )
    })
}

fn groups(path: &Path, bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    for at in (0..bytes.len() / BLOCK).map(|block| block * BLOCK) {
        let block = &bytes[at..];
        if !block.starts_with(b"CLG1") {
            continue;
        }
        let uuid: [u8; 16] = block[16..32].try_into().expect("a block is longer");
        let Some(group) = ring::parse(block, (path, at as u64), uuid) else {
            writeln!(out, "at {at}: invalid journal group")?;
            continue;
        };
        writeln!(
            out,
            "at {at}: group {} position {}..{} incarnation {} durable up to {} entries {}",
            group.sequence,
            group.position,
            group.end,
            group.incarnation,
            group.durable_upto,
            group.entry_count,
        )?;
        let mut payload = FieldReader(&block[group.entries_at()..group.payload_end()]);
        for _ in 0..group.entry_count {
            match entry::next(&mut payload) {
                Ok(entry) => show_entry(&entry, out)?,
                Err(what) => {
                    writeln!(out, "  {what}")?;
                    break;
                }
            }
        }
    }
    Ok(())
}

fn show_entry(entry: &Entry<'_>, out: &mut impl Write) -> io::Result<()> {
    match entry {
        Entry::Bytes(run, bytes) => writeln!(
            out,
            "  bytes of log {}: offsets {}..{}, {} bytes at {} of segment {}",
            run.log,
            run.first,
            run.next,
            bytes.len(),
            run.position,
            run.segment,
        ),
        Entry::Create { log, partition, topic, epoch, first } => writeln!(
            out,
            "  create log {log} = {}/{partition} epoch {epoch} from offset {first}",
            uuid_text(*topic),
        ),
        Entry::Adopt(partition) => {
            write!(out, "  adopt ")?;
            dump_partition(partition, out)
        }
        other => writeln!(out, "  {other:?}"),
    }
}

fn pages(bytes: &[u8], out: &mut impl Write) -> io::Result<()> {
    for (number, page) in bytes.as_chunks::<BLOCK>().0.iter().enumerate() {
        let topic: [u8; 16] = page[16..32].try_into().expect("a page is a block");
        let (partition, base) = (u32_at(page, 32).cast_signed(), u64_at(page, 40).cast_signed());
        match index::parse(page, number, (topic, partition, base)) {
            Err(what) => writeln!(out, "page {number}: {what}")?,
            Ok(page) => {
                writeln!(
                    out,
                    "page {number} of {}/{partition} segment {base}: {} entries, to position {} offset {}",
                    uuid_text(topic),
                    page.entries.len(),
                    page.end_position,
                    page.end_offset,
                )?;
                for entry in &page.entries {
                    writeln!(
                        out,
                        "  offset {} at {} largest timestamp {} crc {:#010x} gap {}",
                        base + i64::from(entry.relative_offset),
                        entry.position,
                        entry.max_timestamp,
                        entry.crc,
                        entry.gap,
                    )?;
                }
            }
        }
    }
    Ok(())
}

/// Prints the batches of a segment file. Only the journal records the logical length, so this scans
/// the whole file.
fn batches(path: &Path, detail: Detail, out: &mut impl Write) -> io::Result<()> {
    let file = File::open(path)?;
    let length = file.metadata()?.len();
    let none = Overlay::default();
    let mut bytes = SegmentBytes::new(Some(&file), length, &none);
    let (mut position, mut next) = (0, 0);
    while position + HEADER_BYTES as u64 <= length {
        let found = bytes.get(position, HEADER_BYTES)?.and_then(|header| header_at(header, next));
        let Some(header) = found.filter(|header| position + header.bytes <= length) else {
            position = (position + 1).next_multiple_of(BLOCK as u64);
            continue;
        };
        let Some(batch) = bytes.get(position, header.bytes as usize)? else { break };
        let checked = RawBatch(batch).check();
        let status = match &checked {
            Ok(_) => "valid".to_owned(),
            Err(error) => format!(
                "corrupt, or partly still in the journal, which only 'log verify' reads: {error}"
            ),
        };
        writeln!(
            out,
            "at {position}: offsets {}..{} records {} bytes {} epoch {} largest timestamp {} {status}",
            header.base,
            header.after(),
            header.count,
            header.bytes,
            header.epoch,
            header.max_timestamp,
        )?;
        if let (Detail::Records, Ok(checked)) = (detail, checked) {
            let codec = checked.compression();
            show_records(checked.header(), codec, checked.record_bytes(), out)?;
        }
        next = header.after().max(next);
        position += header.bytes;
    }
    Ok(())
}

fn show_records(
    header: &BatchHeader,
    codec: Compression,
    compressed: &[u8],
    out: &mut impl Write,
) -> io::Result<()> {
    let plain = match decompress(codec, compressed, UNPACKED_BYTES_MAX) {
        Ok(plain) => plain,
        Err(error) => return writeln!(out, "  {error}"),
    };
    let text = |bytes: Option<&[u8]>| {
        bytes.map_or_else(|| "null".to_owned(), |bytes| format!("\"{}\"", bytes.escape_ascii()))
    };
    for record in Records::new(header, &plain) {
        match record {
            Ok(record) => writeln!(
                out,
                "  offset {} timestamp {} key {} value {} headers {}",
                record.offset,
                record.timestamp,
                text(record.key),
                text(record.value),
                record.headers.len(),
            )?,
            Err(error) => writeln!(out, "  {error}")?,
        }
    }
    Ok(())
}
