//! Nodes run out of disk space or file descriptors.

use futures::FutureExt;
use openraft_adapters::simulation::sleep;

use super::resizes::{MOVE_SLOTS, with_replicas};
use super::{moves_of, stage};
use crate::access::{Access, Credentials};
use crate::directed::acts::Act;
use crate::directed::script::Goal::{Meet, Take};
use crate::directed::script::{Ending, Script, Step};
use crate::directed::strikes::Strike;
use crate::faults::note_full;
use crate::meetings::{During, Event};
use crate::mode::Mode::{Moves, Scarce};
use crate::moves::{Scene, scarcity};
use crate::quota::Scope;
use crate::scene::SECOND;
use crate::settings::Settings;

pub(super) const SCRIPTS: &[Script] = &[
    Script {
        name: "descriptors",
        modes: &[Scarce],
        prepare: |settings| with_replicas(settings, 3),
        steps: &[Step(
            Act::Beside(
                &Act::Strike(Strike::NoDescriptors),
                &Act::Moves(|scene| grow_logs(scene).boxed_local()),
            ),
            &[Take("too many open files: log writes"), Take("too many open files: the store")],
        )],
        ..Script::PLAIN
    },
    Script {
        name: "log-files",
        modes: &[Moves],
        prepare: |settings| with_replicas(settings, 3),
        steps: &[Step(
            Act::Beside(
                &Act::Strike(Strike::Quota(Scope::AllButSled)),
                &Act::Moves(|scene| grow_logs(scene).boxed_local()),
            ),
            &[Take("cannot create the next log file yet")],
        )],
        ..Script::PLAIN
    },
    Script {
        name: "cancelled-backup",
        modes: &[Scarce],
        prepare: |settings| with_replicas(settings, 3),
        steps: &[Step(
            Act::Moves(|scene| run_short_during_backup(scene).boxed_local()),
            &[Meet(Event::CancelledBackup, During::Anything), Take("cancelling a backup, because")],
        )],
        ..Script::PLAIN
    },
    Script {
        name: "small-disk",
        modes: &[Scarce],
        prepare: with_a_small_disk_and_one_large_key,
        ending: Ending::FullDisks,
        goals_of_ending: &[
            Meet(Event::ResizeLacksFiles, During::Anything),
            Meet(Event::RefusedDeletion, During::Anything),
            Meet(Event::EnlargedDisk, During::Anything),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "full-disks",
        modes: &[Scarce],
        prepare: with_a_token_and_a_hand_made_group,
        steps: &[Step(MOVE_SLOTS, &[Meet(Event::MovedSlots, During::Anything)])],
        ending: Ending::FullDisks,
        goals_of_ending: &[
            Meet(Event::RefusedData, During::Token),
            Meet(Event::RefusedData, During::Outage),
            Meet(Event::RefusedData, During::Resize),
            Meet(Event::ResizeLacksSpace, During::Anything),
            Meet(Event::WritesAfterAdvice, During::Replicas(3)),
            Meet(Event::WritesAfterAdvice, During::HandMade),
        ],
        ..Script::PLAIN
    },
    Script {
        name: "full-disks-with-one-replica",
        modes: &[Scarce],
        prepare: with_one_replica_and_tls,
        ending: Ending::FullDisks,
        goals_of_ending: &[
            Meet(Event::RefusedData, During::Tls),
            Meet(Event::WritesAfterAdvice, During::Replicas(1)),
        ],
        ..Script::PLAIN
    },
];

fn with_a_token_and_a_hand_made_group(settings: &mut Settings) {
    with_replicas(settings, 3);
    settings.credentials = Credentials::new(Access::Token);
    moves_of(settings).has_hand_made_group = true;
}

fn with_one_replica_and_tls(settings: &mut Settings) {
    with_replicas(settings, 1);
    settings.credentials = Credentials::new(Access::Tls);
}

fn with_a_small_disk_and_one_large_key(settings: &mut Settings) {
    with_replicas(settings, 3);
    let scarcity = moves_of(settings).scarcity.as_mut().expect("the run has scarce resources");
    *scarcity = scarcity.skewed();
    scarcity.small_node = Some(3);
}

/// The disks become nearly full while a slow backup reads a state that keeps changing.
async fn run_short_during_backup(scene: &Scene) {
    let bucket = stage::bucket_in(stage::LOWER_HALF);
    // A smaller state would fit into the backup's buffers.
    stage::fill_bucket(scene, &bucket, 2 << 10).await;
    let running_short = async {
        // The view must be open by then, which takes longer between distant nodes.
        sleep(scene.millis(1_000, 4_000)).await;
        for id in scene.members() {
            let Ok(Some(disk)) = scene.cluster.look(id, |node| node.status().disk) else { continue };
            note_full(scene, id, 10 * SECOND);
            scene.cluster.machine(id).disk().tell_room(Some(2 * disk.needed_bytes));
        }
        stage::compact_bucket(scene, &bucket).await;
    };
    futures::join!(scarcity::back_up_slowly(scene), running_short);
}

/// Writes more than the open segments of a log can hold.
async fn grow_logs(scene: &Scene) {
    let bucket = stage::bucket_in(stage::LOWER_HALF);
    stage::fill_bucket(scene, &bucket, 2 << 10).await;
    stage::empty_bucket(scene, &bucket).await;
}
