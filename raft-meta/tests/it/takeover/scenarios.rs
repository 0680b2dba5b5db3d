//! One mistake or fault at a time.

use std::net::SocketAddr;
use std::path::Path;

use serde_json::json;

use super::asking::{seconds, until};
use super::site::{Flags, List, MEMBERS, OUTSIDER, Site, on_site};

pub(super) const RESTORES: &str = "restores-for-simulation.tar.gz";
/// A member that is still waiting by then has a reason.
const LISTENING_S: u64 = 12;

fn scenario(story: impl AsyncFnOnce(&Site)) {
    on_site(1, RESTORES, story);
}

async fn start_alone(site: &Site, member: usize, snapshot: &str, flags: Flags) {
    site.restore(member, snapshot, List::Alone);
    site.start(member, flags);
    site.until_served(member).await;
}

async fn start_together(site: &Site, snapshot: &str) {
    for member in MEMBERS {
        site.restore(member, snapshot, List::Everyone);
        site.start(member, Flags::Everyone);
    }
    for member in MEMBERS {
        site.until_served(member).await;
    }
}

async fn until_reported(site: &Site, member: usize, is_reported: bool) {
    let what = format!("member {member} reports a second cluster: {is_reported}");
    until(&what, async || (site.reports_second_cluster(member).await == is_reported).then_some(())).await;
}

#[test]
fn kubeadm_members_that_are_restored_alone_in_reverse_wait_and_join_the_first_cluster() {
    scenario(async |site| {
        start_alone(site, 2, "monday", Flags::Kubeadm).await;
        site.put(2, "city", "newer").await.unwrap();
        // The last one finds a cluster that has grown.
        for member in [1, 0] {
            site.restore(member, "monday", List::Alone);
            site.start(member, Flags::Kubeadm);
            seconds(LISTENING_S).await;
            assert!(site.is_waiting(member).await, "member {member}");
            site.add(2, member).await;
            assert_eq!(site.until_served(member).await.get("city"), Some("newer"));
        }
        site.start(0, Flags::Kubeadm);
        site.until_served(0).await;
        assert!(!site.reports_second_cluster(0).await);
    });
}

#[test]
fn a_sole_restore_waits_through_a_restart_of_its_sibling_but_not_for_one_that_is_gone() {
    scenario(async |site| {
        start_alone(site, 1, "monday", Flags::Kubeadm).await;
        site.restore(0, "monday", List::Alone);
        site.start(0, Flags::Kubeadm);
        seconds(LISTENING_S).await;
        site.kill(1);
        seconds(10).await;
        site.start(1, Flags::Kubeadm);
        seconds(20).await;
        assert!(site.is_waiting(0).await);
        site.kill(1);
        assert_eq!(site.until_served(0).await.get("city"), Some("monday"));
    });
}

#[test]
fn restores_that_have_both_served_report_each_other_and_neither_is_stopped() {
    // A restore of another snapshot does not wait, even without a partition.
    for (snapshot, is_partitioned) in [("monday", true), ("tuesday", false)] {
        scenario(async |site| {
            if is_partitioned {
                site.isolate(0);
            }
            start_alone(site, 1, "monday", Flags::Kubeadm).await;
            start_alone(site, 0, snapshot, Flags::Kubeadm).await;
            site.world.lines().heal();
            for member in [0, 1] {
                site.start(member, Flags::Kubeadm);
                site.until_served(member).await;
                until_reported(site, member, true).await;
                let status = if snapshot == "monday" { 503 } else { 200 };
                assert_eq!(site.probe(member, "/health").await, Some(status));
                assert_eq!(site.probe(member, "/health?serializable=false").await, Some(200));
            }
            site.kill(1);
            until_reported(site, 0, false).await;
            assert_eq!(site.probe(0, "/health").await, Some(200));
        });
    }
}

#[test]
fn restores_of_different_snapshots_still_report_each_other_after_one_has_grown() {
    scenario(async |site| {
        start_alone(site, 2, "monday", Flags::Kubeadm).await;
        site.add(2, 1).await;
        site.start(1, Flags::Everyone);
        site.until_served(1).await;
        start_alone(site, 0, "tuesday", Flags::Kubeadm).await;
        for member in MEMBERS {
            until_reported(site, member, true).await;
        }
    });
}

#[test]
fn old_members_that_return_beside_a_restored_one_are_reported_and_it_can_still_restart() {
    for flags in [Flags::OnlyItself, Flags::Everyone] {
        scenario(async |site| {
            start_together(site, "monday").await;
            site.kill(1);
            site.kill(2);
            start_alone(site, 0, "tuesday", flags).await;
            site.start(1, Flags::Everyone);
            site.start(2, Flags::Everyone);
            for member in MEMBERS {
                until_reported(site, member, true).await;
            }
            site.start(0, flags);
            assert_eq!(site.until_served(0).await.get("city"), Some("tuesday"));
            assert_eq!(site.until_served(1).await.get("city"), Some("monday"));
            until_reported(site, 0, true).await;
            seconds(5).await;
            assert_eq!(
                [site.probe(0, "/health").await, site.probe(1, "/health").await],
                [Some(503), Some(200)]
            );
        });
    }
}

#[test]
fn a_forgotten_member_add_in_a_bootstrapped_cluster_is_ignored() {
    scenario(async |site| {
        site.start(OUTSIDER, Flags::OnlyItself);
        site.until_served(OUTSIDER).await;
        site.add(OUTSIDER, 0).await;
        start_alone(site, 0, "monday", Flags::OnlyItself).await;
        assert_eq!(site.until_served(0).await.get("city"), Some("monday"));
    });
}

#[test]
fn a_member_add_in_a_cluster_that_may_have_other_data_waits_for_the_operator() {
    for wants_to_join in [false, true] {
        scenario(async |site| {
            start_alone(site, OUTSIDER, "tuesday", Flags::OnlyItself).await;
            site.add(OUTSIDER, 0).await;
            site.restore(0, "monday", List::Alone);
            site.start(0, Flags::OnlyItself);
            seconds(LISTENING_S).await;
            assert!(site.is_waiting(0).await);
            if wants_to_join {
                let list = format!("m0={},other={}", site.peer_url(0), site.peer_url(OUTSIDER));
                site.start_with(0, &format!("--initial-cluster={list}"));
            } else {
                site.remove(OUTSIDER, 0).await;
            }
            let expected = if wants_to_join { "tuesday" } else { "monday" };
            assert_eq!(site.until_served(0).await.get("city"), Some(expected));
        });
    }
}

/// Starts three restored members, and returns the one that has converted the data, before the others have received it.
async fn until_converted(site: &Site) -> usize {
    for member in MEMBERS {
        site.restore(member, "monday", List::Everyone);
        site.start(member, Flags::Everyone);
    }
    let has_retired =
        |member: &usize| site.files(*member).iter().any(|path| path.starts_with("member/taken-over"));
    loop {
        if let Some(converter) = MEMBERS.into_iter().find(has_retired) {
            return converter;
        }
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
}

#[test]
fn leases_stand_still_and_probes_answer_until_a_majority_has_the_data_and_a_client_writes() {
    scenario(async |site| {
        let converter = until_converted(site).await;
        site.isolate(converter);
        // This is longer than restored leases wait for a first client.
        seconds(320).await;
        for member in MEMBERS {
            assert!(site.is_waiting(member).await, "member {member}");
            assert_eq!(site.probe(member, "/health?exclude=NOSPACE&serializable=true").await, Some(200));
        }
        assert_eq!(site.put(converter, "city", "too early").await, None);
        site.world.lines().heal();
        let joiner = (converter + 1) % 3;
        site.until_served(joiner).await;
        seconds(10).await;
        let members = site.call(joiner, "maintenance/status", json!({})).await.unwrap();
        let transfer = json!({"targetID": members["header"]["member_id"]});
        site.call(converter, "maintenance/transfer-leadership", transfer).await.unwrap();
        seconds(10).await;
        assert_eq!(site.until_served(converter).await.get("leased"), Some("held"));

        site.put(converter, "city", "first").await.unwrap();
        seconds(4).await;
        assert_eq!(site.until_served(converter).await.get("leased"), Some("held"));
        seconds(2).await;
        assert_eq!(site.until_served(converter).await.get("leased"), None);
    });
}

#[test]
fn restored_leases_run_down_after_five_minutes_without_a_client() {
    scenario(async |site| {
        start_alone(site, 0, "monday", Flags::OnlyItself).await;
        seconds(295).await;
        assert_eq!(site.until_served(0).await.get("leased"), Some("held"));
        seconds(20).await;
        assert_eq!(site.until_served(0).await.get("leased"), None);
    });
}

#[test]
fn a_takeover_that_cannot_finish_says_why_and_leaves_etcds_files_in_place() {
    scenario(async |site| {
        site.restore(0, "monday", List::Alone);
        let restored = site.files(0);
        for (flags, words) in [
            ("--heartbeat-interval=1000 --election-timeout=100", "heartbeat"),
            ("--listen-metrics-urls=http://198.18.0.9:2381", "cannot listen"),
            ("", "The conversion may need 65 MiB of free space"),
        ] {
            site.machine(0).disk().set_capacity(Some(128 << 10));
            site.start_with(0, flags);
            let failure = until("the member exits", async || site.failure(0)).await;
            assert!(failure.contains(words), "{failure}");
            assert!(restored.iter().all(|path| site.files(0).contains(path)), "{:?}", site.files(0));
        }
        site.machine(0).disk().set_capacity(None);
        site.start(0, Flags::OnlyItself);
        assert_eq!(site.until_served(0).await.get("city"), Some("monday"));
    });
}

/// Whether etcd would exit if it were started on the member's directory.
pub(super) fn stops_etcd(site: &Site, member: usize) -> bool {
    let mut logs = site.files(member);
    logs.retain(|path| {
        path.starts_with("member/wal") && path.extension().is_some_and(|extension| extension == "wal")
    });
    logs == [Path::new("member/wal/used-by-raft-meta.wal")]
}

#[test]
fn a_power_cut_at_any_point_of_a_sole_takeover_loses_nothing() {
    scenario(async |site| {
        let mut cuts = 0;
        // Most calls belong to the conversion, which the library tests.
        for calls in (0..).map(|step| step * 7) {
            site.restore(0, "monday", List::Alone);
            site.start(0, Flags::OnlyItself);
            site.machine(0).disk().cut_power_after(calls);
            let has_served = async || {
                if site.content(0).await.is_some() {
                    Some(true)
                } else {
                    (!site.is_running(0)).then_some(false)
                }
            };
            if until("serving or a power cut", has_served).await {
                break;
            }
            cuts += 1;
            site.start(0, Flags::OnlyItself);
            assert_eq!(site.until_served(0).await.get("city"), Some("monday"), "after {calls} calls");
            assert!(stops_etcd(site, 0), "after {calls} calls: {:?}", site.files(0));
        }
        assert!(cuts > 10, "{cuts}");
    });
}

#[test]
fn three_members_that_etcd_3_6_or_3_7_has_restored_form_one_cluster() {
    for release in ["3.6", "3.7"] {
        on_site(1, "etcd-3.6.14-and-3.7.1.tar.gz", async |site| {
            // The restores name loopback addresses.
            let listed = |member: usize| SocketAddr::from(([127, 0, 0, 1], 25_801 + member as u16));
            for member in MEMBERS {
                for from in MEMBERS {
                    site.world.lines().redirect(
                        site.ip(from),
                        listed(member),
                        (site.ip(member), 2380).into(),
                    );
                }
                site.restore_from(member, &format!("{release}/m{}", member + 1));
                site.start_with(member, "");
            }
            let mut headers = Vec::new();
            for member in MEMBERS {
                let login = json!({"name": "root", "password": "secret"});
                let answer =
                    until("a login", async || site.call(member, "auth/authenticate", login.clone()).await)
                        .await;
                headers.push((answer["header"]["cluster_id"].clone(), answer["header"]["revision"].clone()));
            }
            assert_eq!(headers, vec![(headers[0].0.clone(), json!("1033")); 3], "{release}");
        });
    }
}
