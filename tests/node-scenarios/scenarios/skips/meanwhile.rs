//! What clients and operators are told between a failure and its skip.

use openraft_adapters::simulation::sleep;
use openraft_node::recovery::SkipState;
use openraft_node::{Consistency, LostState, Node, Verdict};

use super::fragile::{Append, FAILS, InMemory, InTables, PANICS};
use super::site::Site;
use super::{recover_group, two_voters_of_five, with_a_learner_that_has_run_the_command};
use crate::SECOND;
use crate::group_backups::backup;
use crate::lost_groups::remove;

#[tokio::test(start_paused = true)]
async fn no_read_sees_half_of_a_command() {
    let site = Site::<InMemory>::planned(1).await;
    let write_and_read = async |node: Node<InMemory>| {
        let group = node.group(1).unwrap();
        let reading = async {
            let mut seen = Vec::new();
            for _ in 0..500 {
                seen.extend(group.read((), Consistency::Stale).await);
                sleep(SECOND / 5_000).await;
            }
            seen
        };
        futures::join!(group.write(Append::Bundle(vec![2, PANICS, 3])), reading).1
    };
    let mut seen = site.cluster.on(site.leader().await, write_and_read).await.unwrap();
    seen.dedup();
    assert_eq!(seen, [[1]]);
}

#[tokio::test(start_paused = true)]
async fn a_learner_that_has_run_the_command_serves_no_linearizable_read_or_backup() {
    let site = with_a_learner_that_has_run_the_command::<InMemory>().await;
    site.names_on(4, Consistency::Linearizable).await.unwrap_err();
    assert!(backup(&site.cluster, 4, Consistency::Linearizable).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_skip_names_the_voter_that_cannot_record_it_and_continues_when_it_can() {
    for has_space_for_the_request in [false, true] {
        let site = Site::<InTables>::planned(1).await;
        site.poison(Append::One(FAILS)).await;
        let log_id = site.preview(1).await.log_id;
        sleep(5 * SECOND).await;
        let machine = site.cluster.machine(3);
        if has_space_for_the_request {
            machine.disk().set_quota(Some(|path, _| path.to_string_lossy().contains("set-aside-command")));
        } else {
            machine.disk().set_full(true);
        }

        site.request(1, log_id).await.unwrap();
        sleep(10 * SECOND).await;
        let found = site.request(1, log_id).await.unwrap();
        assert_eq!(found.state, SkipState::UnderWay);
        assert!(found.detail.contains("node 3 cannot record the skip"), "{}", found.detail);
        let health = site.cluster.on(1, async |node| node.groups_health(2 * SECOND).await).await.unwrap();
        assert_eq!(health.verdict, Some(Verdict::Down), "{health:?}");

        machine.disk().set_quota(None);
        machine.disk().set_full(false);
        site.expect_on(1..=3, &[1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_was_refused_before_the_request_goes_ahead_after_it() {
    let (site, survivor, lost) = two_voters_of_five::<InTables>().await;
    site.cluster.crash(lost);
    remove(&site.cluster, survivor, lost, true).await;
    assert_eq!(recover_group(&site, survivor, true).await.state, LostState::Refused);

    site.request(survivor, site.preview(survivor).await.log_id).await.unwrap();
    sleep(10 * SECOND).await;
    let found = recover_group(&site, survivor, true).await;
    assert_eq!(found.state, LostState::UnderWay, "{found:?}");
}
