//! The service in a `TestCluster`, and in `golden` on the stored data of earlier releases.
#![allow(clippy::disallowed_methods)]
// The time of these tests is virtual, except in `advice`, `failover` and `golden`, which run real processes.

mod advice;
mod failover;
mod golden;

use std::time::Duration;

use object_names::{Answer, Command, Expect, LONGEST, Names, Namespace, Object, Query, Reply, TABLE, listed};
use openraft_node::{Client, Consistency, GroupPlan, Listing, Opening, TestCluster};

async fn start(seed: u64) -> (TestCluster<Names>, Client<Names>) {
    let open = |opening: &Opening| Names::of(Namespace, opening);
    let cluster = TestCluster::start_on_disk(3, seed, open, |_, builder| {
        builder.plan(GroupPlan::new(2, 3)).serve_clients()
    })
    .await;
    let client = cluster.client().within(Duration::from_secs(60));
    (cluster, client)
}

async fn put(client: &Client<Names>, bucket: &str, name: &str, expect: Expect) -> Reply {
    let command =
        Command::Put { bucket: bucket.into(), name: name.into(), location: "disk-1".into(), expect };
    client.write(command).await.unwrap()
}

async fn read(client: &Client<Names>, query: Query) -> Answer {
    client.read(query, Consistency::Linearizable).await.unwrap()
}

#[track_caller]
fn version_in(reply: Reply) -> u64 {
    let Reply::Put(version) = reply else { panic!("{reply:?}") };
    version
}

#[tokio::test(start_paused = true)]
async fn a_command_changes_only_the_object_that_it_expects_and_a_bucket_is_listed_in_pages() {
    let (_cluster, client) = start(1).await;
    let delete = |expect| client.write(Command::Delete { bucket: "a".into(), name: "x".into(), expect });
    let first = version_in(put(&client, "a", "x", Expect::Absent).await);
    assert_eq!(put(&client, "a", "x", Expect::Absent).await, Reply::Conflict(Some(first)));
    let second = version_in(put(&client, "a", "x", Expect::Version(first)).await);
    assert_eq!(delete(Expect::Version(first)).await, Ok(Reply::Conflict(Some(second))));
    let object = Object { version: second, location: "disk-1".into() };
    let get = Query::Get { bucket: "a".into(), name: "x".into() };
    assert_eq!(read(&client, get).await, Answer::Object(Some(object)));
    assert_eq!(delete(Expect::Version(second)).await, Ok(Reply::Deleted));
    assert_eq!(put(&client, "a", "x", Expect::Version(second)).await, Reply::Conflict(None));
    assert_eq!(put(&client, "a", &"x".repeat(LONGEST + 1), Expect::Any).await, Reply::TooLong);

    for (bucket, name) in [("a", "c"), ("a", "d/"), ("a", "d/1"), ("a", "d/2"), ("a", "e"), ("b", "d/3")] {
        version_in(put(&client, bucket, name, Expect::Any).await);
    }
    let mut after = None;
    for expected in [&["d/", "d/1"][..], &["d/2"][..]] {
        let query = Query::List { bucket: "a".into(), prefix: "d/".into(), after, limit: 2 };
        let Answer::Page { objects, next } = read(&client, query).await else { panic!("no page") };
        assert_eq!(objects.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(), expected);
        after = next;
    }
    assert_eq!(after, None);
}

/// The bucket and the version of each object, sorted.
async fn all(client: &Client<Names>) -> Vec<(String, u64)> {
    let (mut found, mut next) = (Vec::new(), Some(Listing::of(TABLE).at_most(5)));
    while let Some(listing) = next {
        let page = client.list(&listing).await.unwrap();
        let rows = page.rows.into_iter().map(|row| listed(row).unwrap());
        found.extend(rows.map(|(bucket, _, object)| (bucket, object.version)));
        next = page.next;
    }
    found.sort();
    found
}

async fn resize(cluster: &TestCluster<Names>, groups: u16) {
    let (mut is_ordered, mut last) = (false, None);
    for _ in 0..300 {
        let answer = if is_ordered {
            cluster.on(1, async |node| node.resize_progress().await).await.unwrap()
        } else {
            cluster.on(1, move |node| async move { node.resize(groups).await }).await.unwrap()
        };
        if answer.as_ref().is_ok_and(|it| it.groups == groups && it.goal.is_none() && it.moving.is_none()) {
            return;
        }
        is_ordered |= answer.is_ok();
        last = Some(answer);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("there are no {groups} groups: {last:?}");
}

#[tokio::test(start_paused = true)]
async fn objects_keep_their_versions_and_get_greater_ones_when_groups_split_and_merge() {
    let (cluster, client) = start(2).await;
    let mut objects = Vec::new();
    for bucket in (10..30).map(|number| format!("bucket-{number}")) {
        let version = version_in(put(&client, &bucket, "x", Expect::Absent).await);
        objects.push((bucket, version));
    }
    for groups in [4, 1] {
        assert_eq!(tokio::join!(resize(&cluster, groups), all(&client)).1, objects);
        assert_eq!(all(&client).await, objects);
        for (bucket, version) in &mut objects {
            let later = version_in(put(&client, bucket, "x", Expect::Version(*version)).await);
            assert!(later > *version, "{bucket}: {later} after {version}");
            *version = later;
        }
    }
}

#[test]
fn the_guide_shows_this_very_code() {
    // Whitespace is left out, so that the guide may break its lines elsewhere.
    let bare = |text: &str| text.split_whitespace().collect::<String>();
    let source = bare(include_str!("../src/lib.rs"));
    let guide = include_str!("../../../docs/groups.md");
    let section = guide.split("\n## ").find(|section| section.starts_with("A service with keys")).unwrap();
    let quoted: Vec<_> = section.split("\n\n").filter(|paragraph| paragraph.starts_with("    ")).collect();
    assert!(quoted.len() >= 3);
    for part in quoted {
        assert!(source.contains(&bare(part)), "{part}");
    }
}
