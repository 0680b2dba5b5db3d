//! Writes in client sessions, which take effect once however often they are repeated.

use std::time::Duration;

use openraft_adapters::{ClientSession, Env, SESSION_LIFETIME, SessionError};
use openraft_core::{Config, WriteError, WriteReply};
use openraft_engine::ClusterVersion;
use openraft_tests::cluster::{Cluster, Names};

const WITHIN: Duration = Duration::from_secs(5);
const MINUTE: Duration = Duration::from_secs(60);

async fn write(
    cluster: &Cluster,
    client_id: u128,
    sequence: u64,
    name: &str,
) -> Result<WriteReply<Names>, WriteError<Names>> {
    let leader = cluster.raft(cluster.leader().await);
    leader.client_write_in_session(ClientSession { client_id, sequence }, name.to_owned(), WITHIN).await
}

async fn cluster_with_sessions() -> Cluster {
    // Long intervals, so that hours of virtual time need few heartbeats.
    let config = Config {
        heartbeat_interval_ms: 1_000,
        election_timeout_min_ms: 4_000,
        election_timeout_max_ms: 5_000,
        ..Config::default()
    };
    let cluster = Cluster::start(3, config).await;
    let leader = cluster.raft(cluster.leader().await);
    leader.raise_version(Some(ClusterVersion::SESSIONS)).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_repeated_on_another_leader_takes_effect_once() {
    let cluster = cluster_with_sessions().await;
    let first = cluster.leader().await;
    cluster.raft(first).open_client_session(7, WITHIN).await.unwrap();
    let written = write(&cluster, 7, 1, "ada").await.unwrap();
    cluster.raft(first).transfer_leader(None).await.unwrap();
    let repeated = write(&cluster, 7, 1, "ada").await.unwrap();
    assert_eq!(repeated, written);
    let last = write(&cluster, 7, 2, "bob").await.unwrap();
    for id in 1..=3 {
        cluster.applied(id, last.log_id.index).await;
        assert_eq!(cluster.names(id), ["ada", "bob"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_expires_on_all_nodes_alike_an_hour_after_its_last_write() {
    let cluster = cluster_with_sessions().await;
    let leader = cluster.raft(cluster.leader().await);
    for client in [7, 8] {
        leader.open_client_session(client, WITHIN).await.unwrap();
    }
    for sequence in 1..=2 {
        write(&cluster, 7, sequence, "ada").await.unwrap();
        Env::tokio().sleep(SESSION_LIFETIME - MINUTE).await;
    }
    let late = write(&cluster, 8, 1, "bob").await;
    assert_eq!(late, Err(WriteError::Session(SessionError::Expired)));
    write(&cluster, 7, 3, "ada").await.unwrap();
    Env::tokio().sleep(SESSION_LIFETIME + MINUTE).await;
    let late = write(&cluster, 7, 4, "ada").await;
    assert_eq!(late, Err(WriteError::Session(SessionError::Expired)));
    let last = leader.client_write("the last".to_owned()).await.unwrap();
    for id in 1..=3 {
        cluster.applied(id, last.log_id.index).await;
        assert_eq!(cluster.names(id), ["ada", "ada", "ada", "the last"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_cluster_of_an_earlier_version_has_no_sessions_and_says_what_to_do() {
    let cluster = Cluster::start(3, Config::default()).await;
    let leader = cluster.raft(cluster.leader().await);
    let error = leader.open_client_session(7, WITHIN).await.unwrap_err();
    assert!(
        matches!(&error, WriteError::NoSessions { reason } if reason.contains("raise the cluster version")),
        "{error}"
    );
    let error = write(&cluster, 7, 1, "ada").await.unwrap_err();
    assert!(matches!(error, WriteError::NoSessions { .. }), "{error}");
    for (client, sequence) in [(0, 1), (7, 0)] {
        assert!(matches!(write(&cluster, client, sequence, "ada").await, Err(WriteError::NoSessions { .. })));
    }
    assert_eq!(cluster.names(1), [""; 0]);
}
