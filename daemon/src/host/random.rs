//! Randomness from the kernel.

/// Returns 32 random bytes, as the seed of a generator.
pub(crate) fn seed() -> anyhow::Result<[u8; 32]> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(|e| anyhow::anyhow!("the kernel gives no random numbers: {e}"))?;
    Ok(seed)
}

/// Returns a random 64-bit number.
pub(crate) fn number() -> anyhow::Result<u64> {
    let [a, b, c, d, e, f, g, h, ..] = seed()?;
    Ok(u64::from_be_bytes([a, b, c, d, e, f, g, h]))
}
