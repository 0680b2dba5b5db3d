//! The source of everything random in a run.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

/// A random number generator that all parts of a run share. One thread runs them all, so the order of their
/// draws is always the same.
#[derive(Clone)]
pub struct Chance(Arc<Mutex<SmallRng>>);

impl Chance {
    /// The generator of this seed.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(SmallRng::seed_from_u64(seed))))
    }

    /// Lets `draw` use the generator.
    pub fn draw<T>(&self, draw: impl FnOnce(&mut SmallRng) -> T) -> T {
        draw(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// True one time in `n`, and never if `n` is 0.
    pub fn one_in(&self, n: u32) -> bool {
        n > 0 && self.draw(|rng| rng.random_ratio(1, n))
    }

    /// A duration between `from` and `to` microseconds.
    pub fn micros(&self, from: u64, to: u64) -> Duration {
        Duration::from_micros(self.draw(|rng| rng.random_range(from..to)))
    }
}
