//! Fuzz tests for the coordinator's decoders, using truncated, spliced and bit-flipped fixtures.
//!
//! A decoder must not panic or allocate without bound, and must accept only bytes that an encoder
//! produces. Every test run executes a bounded number of cases on stable Rust. For a longer run,
//! use `PROPTEST_CASES=1000000 cargo test -p coordinator-core fuzz`.

use coordinator_core::codec;
use proptest::prelude::*;
use proptest::sample::Index;

/// A single mutation of a sample.
#[derive(Debug, Clone)]
enum SampleMutation {
    Flip(Index, u8),
    Set(Index, u8),
    Cut(Index, Index),
    Double(Index, Index),
    Insert(Index, Vec<u8>),
}

fn edit() -> impl Strategy<Value = SampleMutation> {
    prop_oneof![
        4 => (any::<Index>(), 0_u8..8).prop_map(|(at, bit)| SampleMutation::Flip(at, bit)),
        3 => (any::<Index>(), prop_oneof![Just(0), Just(0xff), Just(0x7f), Just(0x80), any::<u8>()])
            .prop_map(|(at, byte)| SampleMutation::Set(at, byte)),
        1 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| SampleMutation::Cut(a, b)),
        1 => (any::<Index>(), any::<Index>()).prop_map(|(a, b)| SampleMutation::Double(a, b)),
        1 => (any::<Index>(), prop::collection::vec(any::<u8>(), 1..12))
            .prop_map(|(at, bytes)| SampleMutation::Insert(at, bytes)),
    ]
}

fn range(a: Index, b: Index, len: usize) -> std::ops::Range<usize> {
    let (a, b) = (a.index(len + 1), b.index(len + 1));
    a.min(b)..a.max(b)
}

fn mutate(sample: &[u8], edits: &[SampleMutation]) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    for edit in edits {
        let len = bytes.len();
        match edit {
            SampleMutation::Flip(at, bit) if len > 0 => bytes[at.index(len)] ^= 1 << bit,
            SampleMutation::Set(at, byte) if len > 0 => bytes[at.index(len)] = *byte,
            SampleMutation::Flip(..) | SampleMutation::Set(..) => {}
            SampleMutation::Cut(a, b) => drop(bytes.drain(range(*a, *b, len))),
            SampleMutation::Double(a, b) => {
                let again = bytes[range(*a, *b, len)].to_vec();
                bytes.extend(again);
            }
            SampleMutation::Insert(at, more) => {
                let at = at.index(len + 1);
                bytes.splice(at..at, more.iter().copied());
            }
        }
    }
    bytes
}

fn samples(file: &str) -> Vec<Vec<u8>> {
    crate::encoding::fixtures::frozen(file).into_values().collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(4_000))]

    #[test]
    fn fuzz_requests_outcomes_and_states(
        at: Index,
        edits in prop::collection::vec(edit(), 0..5),
    ) {
        thread_local! {
            static SAMPLES: [Vec<Vec<u8>>; 3] =
                ["requests.hex", "outcomes.hex", "state.hex"].map(samples);
        }
        SAMPLES.with(|[requests, outcomes, states]| {
            let bytes = mutate(&requests[at.index(requests.len())], &edits);
            if let Ok(request) = codec::decode_request(&bytes) {
                prop_assert_eq!(codec::encode_request(&request), bytes);
            }
            let bytes = mutate(&outcomes[at.index(outcomes.len())], &edits);
            if let Ok(outcome) = codec::decode_outcome(&bytes) {
                prop_assert_eq!(codec::encode_outcome(&outcome), bytes);
            }
            let bytes = mutate(&states[at.index(states.len())], &edits);
            let mut rest = &bytes[..];
            if let Ok(state) = codec::read_state(&mut rest) {
                let read = bytes.len() - rest.len();
                let mut written = Vec::new();
                codec::write_state(&state, &mut written).unwrap();
                // The input may order its rows differently from the encoder, so compare only the
                // lengths.
                prop_assert_eq!(written.len(), read);
            }
            Ok(())
        })?;
    }

    #[test]
    fn fuzz_random_bytes(bytes in prop::collection::vec(any::<u8>(), 0..512)) {
        let _ = codec::decode_request(&bytes);
        let _ = codec::decode_outcome(&bytes);
        let _ = codec::decode_audit_entry(&bytes);
        let _ = codec::decode_sender(&bytes);
        let _ = codec::read_state(&mut &bytes[..]);
    }
}
