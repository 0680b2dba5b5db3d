//! How an operator gets past a command that fails in `apply`.

use std::path::Path;

use openraft_node::tables::Store;
use openraft_node::{Consistency, GroupPlan, Node, Tls, TlsFiles, Token};
use openraft_test_support::certificates::{Ca, Files};
use tokio::time::timeout;

use super::{FAILING_NAME, LONG, Register, comes_to_say, done, failed, listeners, raftctl, text, until};

type RegisterNode = Node<Store<Register>>;

async fn free_address() -> String {
    let (_, mut addresses) = listeners().await;
    addresses.remove(0)
}

/// Starts a cluster of one node.
async fn start(dir: &Path, address: &str, plan: Option<GroupPlan>) -> RegisterNode {
    let builder = Node::builder_on_tables(1, dir, |_| Register).cluster([(1, address)]);
    match plan {
        Some(plan) => builder.plan(plan).start().await.unwrap(),
        None => builder.start().await.unwrap(),
    }
}

async fn write(node: &RegisterNode, name: &str) {
    until(async || node.write(name.to_owned()).await.is_ok()).await;
}

async fn is_known(node: &RegisterNode, name: &str) -> bool {
    let read = async || node.read(name.to_owned(), Consistency::Linearizable).await;
    until(async || read().await.is_ok()).await;
    read().await.unwrap()
}

/// The log id that a preview tells the operator to pass.
fn entry_in(preview: &str) -> &str {
    preview.lines().find_map(|line| line.strip_prefix("entry    ")).expect(preview)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_group_is_named_by_health_and_continues_after_a_skip() {
    let root = tempfile::tempdir().unwrap();
    let endpoint = &free_address().await;
    let node = start(root.path(), endpoint, Some(GroupPlan::new(1, 1))).await;
    until(async || node.resize_progress().await.is_ok_and(|state| state.obstacle.is_none())).await;
    write(&node, "before").await;
    let refusal = failed(endpoint, &["skip-command", "1"]).await;
    assert!(refusal.contains("no replica of group 1"), "{refusal}");

    node.write(FAILING_NAME.to_owned()).await.unwrap_err();
    comes_to_say(endpoint, &["health", "--cluster"], 1, "skip-command 1").await;
    let preview = done(endpoint, &["skip-command", "1"]).await;
    assert!(preview.contains(FAILING_NAME) && preview.contains("the name is reserved"), "{preview}");
    failed(endpoint, &["skip-command", "1", "--entry", "T0-N1-1"]).await;
    let result = done(endpoint, &["skip-command", "1", "--entry", entry_in(&preview)]).await;
    assert!(result.starts_with("ok, group 1 has skipped entry"), "{result}");

    write(&node, "after").await;
    assert!(is_known(&node, "before").await);
    assert!(!is_known(&node, FAILING_NAME).await);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_skip_that_health_advises_works_with_tls_and_a_token() {
    let root = tempfile::tempdir().unwrap();
    let address = free_address().await;
    let ca = Ca::new();
    let Files { cert, key, ca: ca_file } = ca.sign("node", &[address.rsplit_once(':').unwrap().0]);
    let token_file = root.path().join("token");
    std::fs::write(&token_file, "a-token-that-is-long-enough-for-a-test").unwrap();
    let health = format!(
        "health --cluster --endpoints {address} --tls-cert {} --tls-key {} --tls-ca {} --token-file {}",
        cert.display(),
        key.display(),
        ca_file.display(),
        token_file.display()
    );
    let health: Vec<&str> = health.split(' ').collect();
    let builder = Node::builder_on_tables(1, root.path().join("data"), |_| Register)
        .cluster([(1, &address)])
        .plan(GroupPlan::new(1, 1))
        .tls(Tls::open(TlsFiles { cert, key, ca: ca_file }).unwrap())
        .token(Token::open(&token_file).unwrap());
    let node = builder.start().await.unwrap();
    until(async || node.resize_progress().await.is_ok_and(|state| state.obstacle.is_none())).await;
    write(&node, "before").await;

    node.write(FAILING_NAME.to_owned()).await.unwrap_err();
    comes_to_say("", &health, 1, "skip-command 1").await;
    let advice = raftctl("", &health).await.stderr;
    let mut quoted = text(&advice).split('`');
    let advised = quoted.find(|part| part.starts_with("raftctl skip-command")).unwrap();
    let mut skip: Vec<&str> = advised.split(' ').skip(1).collect();
    let preview = done("", &skip).await;
    skip.extend(["--entry", entry_in(&preview)]);
    done("", &skip).await;

    write(&node, "after").await;
    assert!(!is_known(&node, FAILING_NAME).await);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_stopped_with_group_0_skips_through_its_directory() {
    let root = tempfile::tempdir().unwrap();
    let address = free_address().await;
    let dir = root.path().display().to_string();
    let node = start(root.path(), &address, None).await;
    write(&node, "before").await;

    node.write(FAILING_NAME.to_owned()).await.unwrap_err();
    let cause = timeout(LONG, node.stopped()).await.unwrap().to_string();
    assert!(cause.contains("skip-command --dir"), "{cause}");
    assert!(cause.contains("'unlucky'"), "a client's text must not pass for advice: {cause}");
    node.shutdown().await.unwrap_err();
    drop(node);
    let preview = done("", &["skip-command", "--dir", &dir]).await;
    assert!(preview.contains(FAILING_NAME), "{preview}");
    let entry = entry_in(&preview);
    done("", &["skip-command", "--dir", &dir, "--entry", entry]).await;

    let node = start(root.path(), &address, None).await;
    write(&node, "after").await;
    assert!(is_known(&node, "before").await);
    assert!(!is_known(&node, FAILING_NAME).await);
    let saved = root.path().join(format!("set-aside-command-group-0-entry-{entry}.json"));
    assert!(std::fs::read_to_string(saved).unwrap().contains(FAILING_NAME));
    node.shutdown().await.unwrap();
}
