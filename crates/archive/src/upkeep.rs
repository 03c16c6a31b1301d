//! Keeps an archive small: merges packs that are no longer new, and drops the blocks that no kept point needs.
//!
//! A pack is deleted only after the one that replaces it is written.

use crate::block::{self, BLOCK_BYTES, Block, Chain, Fact, Point};
use crate::error::Error;
use crate::pack::{self, Entry, Label, Pack};
use crate::reader::Reader;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Packs are merged into those of five minutes, and later into those of an hour.
const SHORT_SPAN_MS: u64 = 300_000;
const LONG_SPAN_FACTOR: u64 = 12;

/// From which point on the archive is kept: the newest that is older than `keep_ms`.
pub(crate) fn horizon_ms(times_ms: &[u64], keep_ms: u64) -> u64 {
    let oldest_ms = times_ms.last().map_or(0, |last_ms| last_ms.saturating_sub(keep_ms));
    times_ms.iter().rfind(|time_ms| **time_ms <= oldest_ms).copied().unwrap_or_default()
}

/// Its number since 1970, and its length.
type Span = (u64, u64);

/// Neighbours with the same span may be merged. `None` while a pack is new.
fn span_of(time_ms: u64, now_ms: u64, horizon_ms: u64, keep_ms: u64) -> Option<Span> {
    let short_ms = SHORT_SPAN_MS.min(keep_ms / 8).max(1);
    let spans = [LONG_SPAN_FACTOR * short_ms, short_ms].into_iter().map(|length_ms| (time_ms / length_ms, length_ms));
    let mut past = spans.filter(|(number, length_ms)| (number + 2).saturating_mul(*length_ms) <= now_ms);
    if time_ms < horizon_ms { Some((0, 0)) } else { past.next() }
}

/// Call it after [`Reader::refresh`]. It relies only on a horizon that the archive states already.
pub(crate) async fn tidy(reader: &Reader, keep_ms: u64, random: u64) -> Result<(), Error> {
    let (catalog, history, damaged) = (reader.catalog().await, reader.history().await, reader.findings().await.damaged);
    let (horizon_ms, now_ms) = (catalog.horizon_ms(), history.points.keys().next_back().copied().unwrap_or_default());
    let mut oldest: BTreeMap<Chain, Point> = BTreeMap::new();
    for (time_ms, (chain, _)) in &history.points {
        if !oldest.contains_key(chain) {
            oldest.insert(*chain, reader.point(*time_ms).await?);
        }
    }
    let needs =
        |pack: &Pack, chain, fact: &Fact| pack.label.span_ms.1 >= horizon_ms || history.needs(&oldest, chain, fact);
    let mut groups: Vec<(Option<Span>, u64, Vec<Arc<Pack>>)> = Vec::new();
    for pack in catalog.packs.into_values() {
        let needed = || pack.entries.iter().filter(|Entry { chain, fact, .. }| needs(&pack, *chain, fact));
        if pack.label.span_ms.1 < horizon_ms && needed().next().is_none() {
            reader.target().delete(pack.name()).await?;
            continue;
        }
        let bytes = needed().map(|entry| u64::from(entry.place.bytes) + 32).sum::<u64>();
        let span =
            span_of(pack.label.span_ms.1, now_ms, horizon_ms, keep_ms).filter(|_| !damaged.contains(pack.name()));
        match groups.last_mut() {
            Some((same, sum, packs))
                if span.is_some() && *same == span && *sum + bytes <= reader.target().pack_bytes() =>
            {
                *sum += bytes;
                packs.push(pack);
            }
            _ => groups.push((span, bytes, vec![pack])),
        }
    }
    for (span, needed_bytes, packs) in groups {
        let stored_bytes: u64 = packs[0].entries.iter().map(|entry| u64::from(entry.place.bytes) + 32).sum();
        let has_large_one =
            packs.iter().any(|pack| pack.bytes > needed_bytes / 8 * 7 && pack.bytes > reader.target().pack_bytes() / 8);
        // Adding little to a large pack again and again would cost more than it saves.
        if span.is_some() && ((packs.len() > 1 && !has_large_one) || 2 * needed_bytes < stored_bytes) {
            replace(reader, &packs, &needs, random).await?;
        }
    }
    Ok(())
}

async fn replace(
    reader: &Reader,
    packs: &[Arc<Pack>],
    needs: &impl Fn(&Pack, Chain, &Fact) -> bool,
    random: u64,
) -> Result<(), Error> {
    let (mut blocks, mut label) = (Vec::new(), Label { follows: Vec::new(), ..packs[0].label.clone() });
    for pack in packs {
        let Some(read) = reader.blocks_of(pack).await? else { return Ok(()) };
        blocks.extend(read.into_iter().filter(|block| needs(pack, block.chain, &block.fact)));
        let Label { origin, span_ms, horizon_ms, ref follows } = pack.label;
        label.origin.archive = label.origin.archive.min(origin.archive);
        label.span_ms = (label.span_ms.0.min(span_ms.0), label.span_ms.1.max(span_ms.1));
        label.horizon_ms = label.horizon_ms.max(horizon_ms);
        label.follows.extend(follows.iter().cloned());
    }
    let (first_ms, horizon_ms) = (label.span_ms.0, reader.catalog().await.horizon_ms());
    let is_merged =
        |time_ms: u64| packs.iter().any(|pack| (pack.label.span_ms.0..=pack.label.span_ms.1).contains(&time_ms));
    label.follows.retain(|(time_ms, _)| !is_merged(*time_ms) && (*time_ms < first_ms || *time_ms >= horizon_ms));
    let (target, name) = (reader.target(), pack::name_after(packs[packs.len() - 1].name(), random));
    target.write(&name, &target.encode(&label, joined(blocks))).await?;
    for pack in packs {
        target.delete(pack.name()).await?;
    }
    Ok(())
}

/// Makes one block of small ones that follow each other, so that a restore needs few requests.
fn joined(blocks: Vec<Block>) -> Vec<Block> {
    let (mut all, mut open, mut points) = (Vec::<Block>::new(), BTreeMap::new(), BTreeMap::<Chain, Vec<Point>>::new());
    for block in blocks {
        match block.fact {
            Fact::Points { .. } => {
                points.entry(block.chain).or_default().extend(block::decode_points(&block.bytes).unwrap_or_default());
            }
            Fact::Changes { partition, after, through } => {
                let earlier = open
                    .remove(&(block.chain, partition, after))
                    .filter(|at: &usize| all[*at].bytes.len() < BLOCK_BYTES);
                open.insert((block.chain, partition, through), earlier.unwrap_or(all.len()));
                match earlier.map(|at| &mut all[at]) {
                    Some(Block { fact: Fact::Changes { through: end, .. }, bytes, .. }) => {
                        *end = through;
                        bytes.extend(block.bytes);
                    }
                    _ => all.push(block),
                }
            }
            _ => all.push(block),
        }
    }
    for (chain, points) in points {
        let at_once = (BLOCK_BYTES / (16 * points.first().map_or(1, Point::partitions).max(1))).max(1);
        all.extend(points.chunks(at_once).map(|points| Block::of_points(chain, points)));
    }
    all
}
