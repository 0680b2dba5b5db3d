//! What a seed draws for a run with scarce resources. All sizes are an eighth of a real node's.

use openraft_node::Config;
use openraft_node::tables::View;
use rand::Rng;
use rand::rngs::SmallRng;

use super::bulk::Bulk;
use crate::faults::Fault;
use crate::moves::settings::{Beginning, Moves};
use crate::moves::{self, Set, State};
use crate::planned::Planned;
use crate::scene::Builder;
use crate::settings::{Settings, Step};
use crate::tools::Tool;

const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(in crate::moves) struct Scarcity {
    pub(in crate::moves) disk_bytes: u64,
    /// This node's disk is a third smaller, so it falls behind.
    pub(in crate::moves) small_node: Option<u64>,
    /// Whether the nodes' disks have three quarters, all, or five quarters of `disk_bytes`.
    pub(super) has_unequal_disks: bool,
    pub(super) open_files: u64,
    pub(super) key_bytes: usize,
    pub(super) value_bytes: usize,
    /// Whether one routing key has nearly all rows.
    pub(super) is_skewed: bool,
}

impl Scarcity {
    pub(super) fn disk_bytes_of(self, id: u64) -> u64 {
        if self.small_node == Some(id) {
            self.disk_bytes / 3 * 2
        } else if self.has_unequal_disks {
            self.disk_bytes / 4 * (3 + id % 3)
        } else {
            self.disk_bytes / 3 * 3
        }
    }

    /// Gives nearly all rows to one routing key. Their keys are long, so deleting them is expensive.
    pub(in crate::moves) fn skewed(self) -> Self {
        Self { is_skewed: true, key_bytes: 900, value_bytes: 20, ..self }
    }

    pub(in crate::moves) fn give_to_node(self, builder: Builder<State>) -> Builder<State> {
        let cost = |set: &Set| {
            let deletion = set.bulk.as_ref().filter(|bulk| matches!(bulk, Bulk::Delete { .. }))?.clone();
            let bucket = set.key.clone()?;
            Some(move |tables: &View| deletion.cost(tables, &bucket))
        };
        builder
            .sled(|options| options.segment_size_bytes = MIB as usize)
            .open_file_limit(self.open_files)
            .adds_data(|set| matches!(set.bulk, None | Some(Bulk::Put { .. })))
            .command_cost(cost)
    }

    /// The replicas' share, and half of what a real node reserves for its store. Sockets are assumed to use the rest.
    pub(in crate::moves) fn descriptors_for_files(self) -> usize {
        self.open_files as usize * 5 / 16 + 32
    }
}

pub(in crate::moves) fn draw(seed: u64, rng: &mut SmallRng) -> Settings {
    let mut settings = moves::settings::draw(seed, rng);
    // With more nodes than replicas, some fill long before the others.
    let is_wide = seed % 7 == 1;
    let narrow = [(3, 3), (3, 3), (3, 1), (3, 3), (4, 3)][(seed % 5) as usize];
    let (nodes, replicas) = if is_wide { (5 + seed / 7 % 3, 3) } else { narrow };
    let (key_bytes, value_bytes) = [(16, 1_000), (250, 700), (16, 9_000)][rng.random_range(0..3)];
    let scarcity = Scarcity {
        disk_bytes: rng.random_range(24..=40) * MIB,
        small_node: (seed % 5 == 3 && !is_wide).then(|| rng.random_range(1..=nodes)),
        has_unequal_disks: is_wide,
        open_files: rng.random_range(48..=64),
        key_bytes,
        value_bytes,
        is_skewed: false,
    };
    let scarcity = if seed.is_multiple_of(3) { scarcity.skewed() } else { scarcity };
    let planned = settings.planned.expect("a run with moves has a plan");
    let moves = planned.moves.map(|moves| Moves {
        has_feeds: false,
        limits_feeds: false,
        beginning: Beginning::Bootstrap,
        splits: false,
        has_large_slots: false,
        move_bytes: MIB / 2,
        scarcity: Some(scarcity),
        ..moves
    });
    let groups = rng.random_range(1..=12);
    settings.conditions.scale = 8;
    // These would report more free space than the disk has, or restore many large backups.
    settings.steps.retain(|step| {
        !matches!(step, Step::Fault(Fault::NearlyFullDisk) | Step::Tool(Tool::Backup | Tool::BackupBesideCut))
    });
    let mut config = Config { memory_budget_bytes: 8 * MIB, max_proposal_bytes: MIB, ..settings.config };
    config.max_apply_bytes = config.max_apply_bytes.min(MIB / 8);
    config.replication.max_append_bytes /= 8;
    if rng.random_ratio(2, 3) {
        // Only the bound on the log makes these nodes purge.
        (config.snapshot_every_entries, config.purge_pin_bytes) = (None, 1 << 30);
    }
    Settings {
        nodes,
        groups: groups.into(),
        planned: Some(Planned { groups, replicas, moves, ..planned }),
        table_memory: Some([16, 64][rng.random_range(0..2)] * MIB),
        first_version: openraft_node::ClusterVersion::NEWEST,
        checks_all_promises: false,
        config,
        ..settings
    }
}
