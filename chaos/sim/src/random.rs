//! Repeatable random numbers. Each purpose has its own sequence, so that removing one fault does
//! not change all others.

/// The purposes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RandomPurpose {
    /// Delays and losses of messages.
    Net,
    /// Duration of jobs.
    Disk,
    /// Writes of clients.
    Clients,
    /// Clock errors.
    Clock,
}

/// One repeatable sequence (the linear congruential generator of Knuth's MMIX; the high bits are
/// used).
#[derive(Debug, Clone)]
pub struct RandomSequence(u64);

impl RandomSequence {
    /// Returns the sequence with this name for a seed.
    #[must_use]
    pub fn new(seed: u64, name: u64) -> Self {
        // `splitmix64` makes the sequences of similar seeds independent.
        let mut mixed = seed.wrapping_add(name.wrapping_mul(0x9E37_79B9_7F4A_7C15)).wrapping_add(0x1234_5678);
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        Self(mixed ^ (mixed >> 31))
    }

    /// Returns a number less than `below`, or 0 if `below` is 0.
    pub fn roll(&mut self, below: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % below.max(1)
    }

    /// Returns one of these texts.
    pub fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[usize::try_from(self.roll(from.len() as u64)).unwrap_or(0)]
    }
}

/// All sequences of a simulation. Without a seed nothing is random.
#[derive(Debug, Default)]
pub struct RandomSequences(Option<[RandomSequence; 4]>);

impl RandomSequences {
    /// Creates the sequences for a seed.
    #[must_use]
    pub fn new(seed: Option<u64>) -> Self {
        Self(seed.map(|seed| [1, 2, 3, 4].map(|name| RandomSequence::new(seed, name))))
    }

    /// True if there is a seed.
    #[must_use]
    pub fn are_there(&self) -> bool {
        self.0.is_some()
    }

    /// Returns a number less than `below`; always 0 without a seed.
    pub fn roll(&mut self, of: RandomPurpose, below: u64) -> u64 {
        match &mut self.0 {
            Some(streams) => streams[of as usize].roll(below),
            None => 0,
        }
    }
}
