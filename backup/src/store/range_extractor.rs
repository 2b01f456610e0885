//! Extracts ranges of blobs from a bundle while it is streamed, so that they need no download of
//! their own.

use std::collections::VecDeque;

use super::RangeRead;

/// Buffers the part of one bundle that its next range needs: at most that range and one chunk.
pub(crate) struct RangeExtractor<T> {
    ranges: VecDeque<RangeRead<T>>,
    buffer: Vec<u8>,
    /// Offset of `buffer` in the bundle.
    start: u64,
}

impl<T> RangeExtractor<T> {
    /// Creates an extractor for ranges that are sorted by offset.
    pub(crate) fn new(ranges: Vec<RangeRead<T>>) -> Self {
        Self { ranges: ranges.into(), buffer: Vec::new(), start: 0 }
    }

    /// Appends the next chunk of the bundle. Then call [`Self::pop`] until it returns `None`.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        let needed_from = self.ranges.front().map_or(u64::MAX, |range| range.offset);
        let unneeded = usize::try_from(needed_from - self.start).unwrap_or(usize::MAX);
        let of_buffer = unneeded.min(self.buffer.len());
        let of_chunk = (unneeded - of_buffer).min(chunk.len());
        self.buffer.drain(..of_buffer);
        self.buffer.extend_from_slice(&chunk[of_chunk..]);
        self.start += (of_buffer + of_chunk) as u64;
    }

    /// Returns the next range and its bytes, if all of them have arrived.
    pub(crate) fn pop(&mut self) -> Option<(RangeRead<T>, Vec<u8>)> {
        let range = self.ranges.front()?;
        let from = usize::try_from(range.offset - self.start).ok()?;
        let bytes = self.buffer.get(from..)?.get(..usize::try_from(range.length).ok()?)?.to_vec();
        Some((self.ranges.pop_front()?, bytes))
    }

    /// Returns the end offset of the first range that has not been returned.
    pub(crate) fn missing_end(&self) -> Option<u64> {
        self.ranges.front().map(|range| range.offset.saturating_add(range.length))
    }
}

#[cfg(test)]
mod tests {
    use proto_types::BundleId;

    use super::*;

    #[test]
    fn ranges_are_extracted_for_every_chunk_size() {
        let bundle: Vec<u8> = (0..100).collect();
        // Adjacent, overlapping, after a gap, at the end, and beyond the end.
        let spans = [(3, 7), (10, 20), (25, 10), (70, 1), (90, 10), (95, 6)];
        for chunk_bytes in 1..=bundle.len() {
            let ranges = spans.map(|(offset, length)| RangeRead::<()> {
                bundle: BundleId::ZERO,
                offset,
                length,
                blobs: Vec::new(),
            });
            let (mut extractor, mut extracted) = (RangeExtractor::new(ranges.into()), 0);
            for chunk in bundle.chunks(chunk_bytes) {
                extractor.push(chunk);
                assert!(extractor.buffer.len() <= 20 + chunk_bytes);
                while let Some((range, bytes)) = extractor.pop() {
                    assert_eq!(bytes, bundle[range.offset as usize..][..range.length as usize]);
                    extracted += 1;
                }
            }
            assert_eq!((extracted, extractor.missing_end()), (5, Some(101)));
        }
    }
}
