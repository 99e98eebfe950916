//! Runs every fuzz target on its corpus and on seeded mutations of it, so that each test run is a short
//! fuzz run too. What `cargo xtask fuzz` finds goes into the corpus of its target as a test.

#[expect(unreachable_pub, reason = "the fuzz crate uses these from outside")]
mod targets;

use rand_chacha::ChaCha20Rng;
use rand_core::{Rng, SeedableRng};

/// The number of mutated inputs that each target gets.
const ROUNDS: usize = 4_000;

#[test]
fn no_fuzz_target_panics_on_its_corpus_or_on_mutations_of_it() {
    for target in targets::ALL {
        let corpus = (target.corpus)();
        for input in &corpus {
            (target.run)(input);
            for cut in 0..input.len() {
                (target.run)(&input[..cut]);
            }
        }
        let mut rng = ChaCha20Rng::seed_from_u64(6783);
        for round in 0..ROUNDS {
            let mut input = corpus[below(&mut rng, corpus.len())].clone();
            for _ in 0..=below(&mut rng, 4) {
                mutate(&mut input, &mut rng);
            }
            let result = std::panic::catch_unwind(|| (target.run)(&input));
            assert!(result.is_ok(), "target {}, round {round}, input {input:02x?}", target.name);
        }
    }
}

/// Applies one small mutation: flips a bit, replaces a byte, truncates, inserts a byte, or repeats a part.
fn mutate(input: &mut Vec<u8>, rng: &mut ChaCha20Rng) {
    let index = below(rng, input.len() + 1);
    match (rng.next_u32() % 5, input.get_mut(index)) {
        (0, Some(byte)) => *byte ^= 1 << (rng.next_u32() % 8),
        (1, Some(byte)) => *byte = [0, 1, 0x7f, 0x80, 0xff][below(rng, 5)],
        (2, _) => input.truncate(index),
        (3, _) => input.insert(index, rng.next_u32().to_be_bytes()[0]),
        _ => {
            let tail = input[index..].to_vec();
            input.extend(tail.into_iter().take(64));
        }
    }
}

fn below(rng: &mut ChaCha20Rng, bound: usize) -> usize {
    rng.next_u32() as usize % bound.max(1)
}
