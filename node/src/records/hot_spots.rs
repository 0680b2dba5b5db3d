//! Finds the busiest of any number of names in bounded memory, with the algorithm of Misra and Gries.

use std::collections::BTreeMap;

use super::activity::HotSpot;

/// Once there are this many names, the less busy half is forgotten. So a name is never forgotten while it has more than about
/// `2 / MAX_NAMES` of the load.
const MAX_NAMES: usize = 256;

/// The rates in the hot spots are totals here.
#[derive(Default)]
pub(super) struct HotSpots(BTreeMap<String, Candidate>);

struct Candidate {
    /// Its load, less the median load at each time that names were forgotten. Newer names can overtake it that way.
    credit: f64,
    spot: HotSpot,
}

impl HotSpots {
    /// Adds the figures of `sample` to `name`.
    pub(super) fn add(&mut self, name: &str, sample: &HotSpot) {
        if let Some(candidate) = self.0.get_mut(name) {
            candidate.credit += sample.load;
            candidate.spot.add_scaled(sample, 1.0);
            return;
        }
        if self.0.len() >= MAX_NAMES {
            self.forget_half();
        }
        self.0.insert(name.to_owned(), Candidate { credit: sample.load, spot: sample.clone() });
    }

    pub(super) fn list(&self) -> impl Iterator<Item = HotSpot> {
        self.0.iter().map(|(name, candidate)| HotSpot { name: name.clone(), ..candidate.spot.clone() })
    }

    fn forget_half(&mut self) {
        let mut credits: Vec<f64> = self.0.values().map(|candidate| candidate.credit).collect();
        credits.sort_unstable_by(f64::total_cmp);
        let median = credits[credits.len() / 2];
        self.0.retain(|_, candidate| {
            candidate.credit -= median;
            candidate.credit > 0.0
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_name_is_found_among_many_others_even_if_it_comes_late() {
        let mut spots = HotSpots::default();
        let one = HotSpot { load: 1.0, ..HotSpot::default() };
        for early in 0..MAX_NAMES {
            spots.add(&format!("early {early}"), &HotSpot { load: 50.0, ..HotSpot::default() });
        }
        for number in 0..20_000 {
            let name = if number % 20 == 0 { "hot".to_owned() } else { number.to_string() };
            spots.add(&name, &one);
            assert!(spots.0.len() <= MAX_NAMES);
        }
        let busiest = spots.list().max_by(|left, right| left.load.total_cmp(&right.load)).unwrap();
        assert_eq!(busiest.name, "hot");
        assert!((950.0..=1_000.0).contains(&busiest.load), "{}", busiest.load);
    }
}
