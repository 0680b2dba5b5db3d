//! `Lineage`: the recent leader changes in the history that a snapshot covers.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use crate::{LogId, LogIds, NodeId, RaftEntry, SnapshotMeta};

/// Separates a snapshot's name from its lineage.
const SEPARATOR: &str = ".after-";
/// A store may use a snapshot id as part of a file name.
const SNAPSHOT_ID_BYTES_MAX: usize = 200;
/// More than a snapshot id can hold.
const LOG_IDS_MAX: usize = 48;

/// The first and last committed log id of each recent leader.
///
/// A voter that is restored from a volume snapshot can help to elect a leader that lacks committed entries. A
/// replica that still has those entries notices when the leader's log conflicts with them. But once the
/// leader has purged that part of its log, it sends a snapshot, whose last log id reveals nothing. The
/// lineage lets the replica find the conflict anyway, and report
/// [`Misfit::Contradicted`](crate::Misfit::Contradicted) instead of losing the entries.
///
/// It is encoded in [`SnapshotMeta::snapshot_id`], which every store, transport and release preserves. About
/// a dozen leaders fit. Any subset is safe, because a missing log id can hide a conflict but never invents
/// one.
///
/// A state machine [records](Self::record_entries) what it applies, uses [`snapshot_id`](Self::snapshot_id)
/// for its snapshots, and starts over from [`Lineage::of`] whenever it restores one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage<NID> {
    /// Each one can precede the next in a log.
    log_ids: Vec<LogId<NID>>,
}

/// The encoded form, which leads backwards from the snapshot's last log id.
#[derive(Default, Serialize, Deserialize)]
struct Packed<NID> {
    nodes: Vec<NID>,
    steps: Vec<StepBack>,
}

#[derive(Serialize, Deserialize)]
struct StepBack {
    terms: u64,
    /// A position in [`Packed::nodes`].
    node: usize,
    entries: u64,
}

/// Whether one log can have both entries, in this order.
fn may_precede<NID: NodeId>(earlier: &LogId<NID>, later: &LogId<NID>) -> bool {
    earlier.index < later.index && earlier.leader_id.may_precede(&later.leader_id)
}

impl<NID: NodeId> Lineage<NID> {
    /// The lineage of a snapshot. If its id has none, that is only its last log id.
    pub fn of<N>(meta: &SnapshotMeta<NID, N>) -> Self {
        let log_ids = meta.last_log_id.map(|last| unpack(&meta.snapshot_id, last).unwrap_or(vec![last]));
        Self { log_ids: log_ids.unwrap_or_default() }
    }

    /// Adds a committed log id. Ignores it unless it follows those added before.
    pub fn record(&mut self, log_id: LogId<NID>) {
        match &mut self.log_ids[..] {
            [.., last] if !may_precede(last, &log_id) => {}
            [.., first, last] if first.leader_id == log_id.leader_id => *last = log_id,
            _ => {
                let excess = (self.log_ids.len() + 1).saturating_sub(LOG_IDS_MAX);
                self.log_ids.drain(..excess);
                self.log_ids.push(log_id);
            }
        }
    }

    /// Adds committed entries, or runs of them.
    pub fn record_entries<N>(&mut self, entries: impl IntoIterator<Item = impl RaftEntry<NID, N>>) {
        for run in entries {
            self.record(run.log_id());
            self.record(run.last_log_id());
        }
    }

    /// Adds the leader changes of `log` up to its entry `committed`.
    pub fn record_log(&mut self, log: &LogIds<NID>, committed: LogId<NID>) {
        // Otherwise a snapshot has replaced this log, whose entries may never have been committed.
        if log.holds(&committed) {
            let changes = log.starts().iter().flat_map(|start| [start.index.saturating_sub(1), start.index]);
            let indexes = changes.take_while(|index| *index < committed.index).chain([committed.index]);
            indexes.filter_map(|index| log.get(index)).for_each(|log_id| self.record(log_id));
        }
    }

    /// An id for a snapshot that ends with `last`. It holds as much of the lineage as fits into 200 bytes.
    pub fn snapshot_id(&self, last: Option<LogId<NID>>) -> String {
        let Some(last) = last else { return "empty".to_owned() };
        let mut id = last.to_string();
        let mut packed = Packed::default();
        let mut later = last;
        for earlier in self.log_ids.iter().rev() {
            // Entries of term 0 are the same in every history.
            if earlier.leader_id.term == 0 || !may_precede(earlier, &last) {
                continue;
            }
            packed.step_back(&later, earlier);
            later = *earlier;
            let Ok(bytes) = postcard::to_vec(&packed) else { break };
            let longer = format!("{last}{SEPARATOR}{}", URL_SAFE_NO_PAD.encode(bytes));
            if longer.len() > SNAPSHOT_ID_BYTES_MAX {
                break;
            }
            id = longer;
        }
        id
    }

    /// Whether this history has certainly diverged from `log`, which is committed up to its entry `committed`.
    ///
    /// The engine checks the snapshots that it is given. Call this before you install one without an engine.
    pub fn contradicts(&self, log: &LogIds<NID>, committed: Option<LogId<NID>>) -> bool {
        self.log_ids.iter().any(|log_id| log.has_rival_of(log_id) || log.excludes(committed, log_id))
    }

    /// Whether no history can have all of these log ids, such as those of two lineages.
    pub fn diverge(one: &[LogId<NID>], other: &[LogId<NID>]) -> bool {
        one.iter().any(|a| other.iter().any(|b| a != b && !may_precede(a, b) && !may_precede(b, a)))
    }

    /// The recorded log ids, in ascending order.
    pub fn log_ids(&self) -> &[LogId<NID>] {
        &self.log_ids
    }
}

impl<NID: NodeId> Packed<NID> {
    fn step_back(&mut self, later: &LogId<NID>, earlier: &LogId<NID>) {
        let leader = earlier.leader_id;
        let node = self.nodes.iter().position(|node| *node == leader.node_id).unwrap_or_else(|| {
            self.nodes.push(leader.node_id);
            self.nodes.len() - 1
        });
        let terms = later.leader_id.term - leader.term;
        let entries = later.index - earlier.index;
        self.steps.push(StepBack { terms, node, entries });
    }
}

fn unpack<NID: NodeId>(snapshot_id: &str, last: LogId<NID>) -> Option<Vec<LogId<NID>>> {
    // The steps are relative to `last`, so they mean nothing if the id was copied from another snapshot.
    let encoded = snapshot_id.strip_prefix(&format!("{last}{SEPARATOR}"))?;
    let packed: Packed<NID> = postcard::from_bytes(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()?;
    let mut log_ids = vec![last];
    let mut later = last;
    for step in packed.steps.iter().take(LOG_IDS_MAX) {
        let term = later.leader_id.term.checked_sub(step.terms)?;
        let earlier = LogId::new(term, *packed.nodes.get(step.node)?, later.index.checked_sub(step.entries)?);
        if !may_precede(&earlier, &later) {
            return None;
        }
        log_ids.push(earlier);
        later = earlier;
    }
    log_ids.reverse();
    Some(log_ids)
}

impl<NID: Ord, N> SnapshotMeta<NID, N> {
    /// The snapshot's id without its [`Lineage`], for logs and messages.
    pub fn name(&self) -> &str {
        self.snapshot_id.split_once(SEPARATOR).map_or(&self.snapshot_id, |(name, _)| name)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn meta(last: LogId<u64>, snapshot_id: String) -> SnapshotMeta<u64, ()> {
        SnapshotMeta { last_log_id: Some(last), membership: Default::default(), snapshot_id }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_snapshot_id_holds_the_first_and_last_log_id_of_the_latest_leaders(
            leaders in vec((1..100u64, 1..4u64, 3..1_000_000u64), 1..40),
        ) {
            let (mut lineage, mut boundaries, mut last) = (Lineage::default(), Vec::new(), LogId::default());
            for (terms, node, entries) in leaders {
                let at = |offset| LogId::new(last.leader_id.term + terms, node, last.index + offset);
                [1, 2, entries, 1].into_iter().for_each(|offset| lineage.record(at(offset)));
                boundaries.extend([at(1), at(entries)]);
                last = at(entries);
            }
            let meta = meta(last, lineage.snapshot_id(Some(last)));
            prop_assert!(meta.snapshot_id.len() <= SNAPSHOT_ID_BYTES_MAX);
            prop_assert_eq!(meta.name(), last.to_string());
            let read = Lineage::of(&meta).log_ids;
            prop_assert!(boundaries.ends_with(&read) && read.len() >= boundaries.len().min(24));
        }

        #[test]
        fn any_id_yields_a_possible_history(bytes in vec(0..4u8, 0..20), text in ".*") {
            let last = LogId::new(3, 1, 5);
            for encoded in [URL_SAFE_NO_PAD.encode(bytes), text] {
                let read = Lineage::of(&meta(last, format!("{last}{SEPARATOR}{encoded}"))).log_ids;
                prop_assert!(read.ends_with(&[last]) && read.is_sorted_by(may_precede));
            }
        }
    }

    #[test]
    fn the_encoding_is_stable_and_applies_only_to_its_own_snapshot() {
        let log_ids = vec![LogId::new(1, 2, 1), LogId::new(3, 1, 5)];
        let id = Lineage { log_ids: log_ids.clone() }.snapshot_id(Some(log_ids[1]));
        assert_eq!(id, "T3-N1-5.after-AQIBAgAE");
        assert_eq!(Lineage::of(&meta(log_ids[1], id.clone())).log_ids, log_ids);
        assert_eq!(Lineage::of(&meta(LogId::new(3, 1, 6), id)).log_ids, [LogId::new(3, 1, 6)]);
    }
}
