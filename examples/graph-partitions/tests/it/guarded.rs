//! The program with certificates and a token.

use std::process::{Output, Stdio};
use std::time::Duration;

use openraft_test_support::certificates::Ca;
use openraft_test_support::ports::free_addresses;
use openraft_test_support::wait::{PATIENCE, within};
use tokio::process::Command;

fn graph(line: &str, options: &[String]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_graph"));
    command.args(line.split(' ')).args(options).stdin(Stdio::null()).kill_on_drop(true);
    command
}

#[tokio::test]
async fn nodes_reach_each_others_partitions_and_clients_need_certificate_and_token() {
    let addresses = free_addresses(2).unwrap();
    let (first, second) = (addresses[0], addresses[1]);
    let ca = Ca::new();
    let (dir, files) = (ca.dir.path(), ca.sign("all", &[&first.ip().to_string()]));
    std::fs::write(dir.join("token"), "the-token-of-this-database").unwrap();
    let edges: String = (0..20).map(|i| format!("v{i} v{}\n", i + 1)).collect();
    std::fs::write(dir.join("edges"), edges).unwrap();
    let options = [
        ("tls-cert", files.cert),
        ("tls-key", files.key),
        ("tls-ca", files.ca),
        ("token-file", dir.join("token")),
    ];
    let options = options.map(|(name, file)| format!("--{name}={}", file.display()));

    // With one replica of each partition, a node must ask the other one for half of them.
    let mut nodes = [1, 2].map(|id| {
        let line =
            format!("serve --id {id} --data {id} --cluster 1={first},2={second} --partitions 4 --replicas 1");
        graph(&line, &options).current_dir(dir).stdout(Stdio::null()).spawn().unwrap()
    });
    let run = async |line: &str, options: &[String]| -> Output {
        graph(&format!("{line} --nodes {first}"), options).current_dir(dir).output().await.unwrap()
    };
    let loading = async {
        while !run("load edges", &options).await.status.success() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    within(2 * PATIENCE, loading).await;
    let compared =
        graph(&format!("compare edges --nodes https://{second}/"), &options).current_dir(dir).output();
    let compared = compared.await.unwrap();
    assert!(compared.status.success(), "{compared:?}");

    for (options, words) in [(&options[..3], "token"), (&options[3..], "only TLS")] {
        let refused = run("degrees", options).await;
        assert_eq!(refused.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&refused.stderr).contains(words), "{refused:?}");
    }

    // One address tells the leaders of the other node's partitions too, and that this node is gone.
    let names_all_leaders = async || {
        let listed = String::from_utf8(run("partitions", &options).await.stdout).unwrap();
        let leaders: Vec<_> = listed.lines().skip(1).filter_map(|row| row.split('\t').nth(2)).collect();
        leaders.len() == 4 && leaders.contains(&"2") && !leaders.contains(&"-")
    };
    within(PATIENCE, async { while !names_all_leaders().await {} }).await;
    nodes[1].kill().await.unwrap();
    let listed = run("partitions", &options).await;
    assert!(String::from_utf8_lossy(&listed.stderr).contains("node 2 is unreachable"), "{listed:?}");
}
