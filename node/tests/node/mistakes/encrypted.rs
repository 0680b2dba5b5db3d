//! Nodes with TLS or a token, and what they say of wrong certificates, of plain text and of a wrong token.

use std::path::Path;

use openraft_node::{Consistency, Node, Tls, TlsFiles, TlsMode, Token};
use openraft_test_support::certificates::{Ca, Files};
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::soon;

use super::nodes::{Builder, Words, cluster, end, lead, node, refusal, steady, why_not_written};
use super::table::explained;

fn open(files: Files) -> Tls {
    Tls::open(TlsFiles { cert: files.cert, key: files.key, ca: files.ca }).unwrap()
}

fn word() -> String {
    "word".to_owned()
}

fn host(address: &str) -> &str {
    address.rsplit_once(':').unwrap().0
}

/// Node 1, which is a cluster of its own, and its address. `tls` gets the host at which it is.
async fn alone(dir: &Path, tls: impl FnOnce(&str) -> Option<Tls>) -> (String, Node<Words>) {
    let list = addresses(1);
    let address = list[0].1.clone();
    let builder = node::<Words>(dir, 1).cluster(list);
    let member = with(builder, tls(host(&address))).start().await.unwrap();
    soon(member.ready()).await.unwrap();
    (address, member)
}

fn with(builder: Builder<Words>, tls: Option<Tls>) -> Builder<Words> {
    match tls {
        Some(tls) => builder.tls(tls),
        None => builder,
    }
}

/// What node 2 says if it wants to join by `address` with `tls`, in the words of a row.
async fn joiner_says(dir: &Path, address: &str, tls: Option<Tls>, row: &str) {
    let builder = node::<Words>(dir, 2).join([address]).listen(format!("{}:0", host(address)));
    let joiner = with(builder, tls).start().await.unwrap();
    explained(&why_not_written(&joiner, word, row).await, row);
    end([joiner]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_certificates_bound_to_its_nodes_forms_grows_and_takes_writes_on_every_node() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let list = addresses(4);
    let start = async |(id, address): &(u64, String)| {
        let name = format!("node-{id}.openraft");
        let tls = open(ca.sign(&name, &[host(address), &name])).node_names();
        let builder = node::<Words>(dir.path(), *id).tls(tls).config(steady);
        match id {
            4 => builder.join([list[0].1.clone()]).listen(address.clone()).start().await.unwrap(),
            _ => builder.cluster(list[..3].to_vec()).start().await.unwrap(),
        }
    };
    let mut nodes = Vec::new();
    for one in &list {
        nodes.push(start(one).await);
    }
    for node in &nodes {
        soon(node.ready()).await.unwrap();
    }
    for (i, node) in nodes.iter().enumerate() {
        assert_eq!(node.write(format!("word {i}")).await.unwrap(), i + 1);
        assert_eq!(node.read(i, Consistency::Linearizable).await.unwrap(), Some(format!("word {i}")));
    }
    end(nodes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_in_plain_text_is_told_that_the_others_require_tls() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let (address, member) = alone(dir.path(), |host| Some(open(ca.sign("one", &[host])))).await;
    let row = "it accepts only TLS connections: connect with a certificate signed by its CA";
    joiner_says(dir.path(), &address, None, row).await;
    let accepts = open(ca.sign("two", &[host(&address)])).mode(TlsMode::Accept);
    joiner_says(dir.path(), &address, Some(accepts), row).await;
    end([member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_in_which_one_node_requires_tls_too_early_says_why_the_others_cannot_reach_it() {
    let (dir, ca, list) = (tempfile::tempdir().unwrap(), Ca::new(), addresses(2));
    let start = async |id: u64, mode| {
        let tls = open(ca.sign(&format!("node {id}"), &[host(&list[id as usize - 1].1)])).mode(mode);
        node::<Words>(dir.path(), id).cluster(list.clone()).tls(tls).start().await.unwrap()
    };
    let (first, second) = (start(1, TlsMode::Accept).await, start(2, TlsMode::Accept).await);
    soon(first.ready()).await.unwrap();
    soon(second.ready()).await.unwrap();
    // The first node stops last. So it has the whole log, and the second can vote for it.
    end([second, first]).await;
    let (first, second) = (start(1, TlsMode::Require).await, start(2, TlsMode::Accept).await);
    soon(first.ready()).await.unwrap();
    let row = "the leader … accepts only TLS connections, but this node connects in plain text";
    explained(&why_not_written(&second, word, row).await, row);
    end([second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_requires_tls_says_that_another_does_not_speak_it() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let (address, member) = alone(dir.path(), |_| None).await;
    let row = "it does not speak TLS, and this side requires it";
    joiner_says(dir.path(), &address, Some(open(ca.sign("two", &[host(&address)]))), row).await;
    end([member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_without_the_address_of_its_node_is_refused_with_the_names_that_it_has() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let (address, member) = alone(dir.path(), |_| Some(open(ca.sign("one", &["elsewhere.example"])))).await;
    let row = "its certificate is not valid for …: it has …";
    joiner_says(dir.path(), &address, Some(open(ca.sign("two", &[host(&address)]))), row).await;
    end([member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_of_another_ca_are_refused_whichever_side_has_them() {
    let (dir, ca, other) = (tempfile::tempdir().unwrap(), Ca::new(), Ca::named("another"));
    let (address, member) = alone(dir.path(), |host| Some(open(ca.sign("one", &[host])))).await;
    let foreign = other.sign("two", &[host(&address)]);
    let row = "its certificate was not signed by the CA: it is self-signed, another CA signed it";
    joiner_says(dir.path(), &address, Some(open(foreign.clone())), row).await;

    let both = dir.path().join("both.pem");
    let pem = |file| std::fs::read_to_string(file).unwrap();
    std::fs::write(&both, pem(ca.file()) + &pem(other.file())).unwrap();
    let row = "it rejected this side's certificate: it does not trust the CA that signed it";
    joiner_says(dir.path(), &address, Some(open(Files { ca: both, ..foreign })), row).await;
    end([member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_certificate_of_another_node_is_refused_where_nodes_are_bound_to_theirs() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let bound = |host: &str| open(ca.sign("one", &[host, "node-1.openraft"])).node_names();
    let (address, member) = alone(dir.path(), |host| Some(bound(host))).await;
    let row = "your certificate does not belong to node …: it lacks the DNS name …";
    // It is permanently refused.
    let builder =
        node::<Words>(dir.path(), 2).join([address.clone()]).listen(format!("{}:0", host(&address)));
    let joiner = builder.tls(bound(host(&address))).start().await.unwrap();
    let error = soon(joiner.ready()).await.unwrap_err().to_string();
    explained(&error, row);
    end([joiner, member]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_passes_writes_on_with_its_token_and_says_if_the_leader_has_another() {
    let dir = tempfile::tempdir().unwrap();
    // With different tokens, no cluster would form.
    let (list, nodes) = cluster::<Words>(dir.path(), 2).await;
    end(nodes).await;
    let start = async |id: u64, token: &str| {
        let file = dir.path().join(format!("token-{id}"));
        std::fs::write(&file, token).unwrap();
        let builder = node::<Words>(dir.path(), id).cluster(list.clone()).token(Token::open(file).unwrap());
        builder.start().await.unwrap()
    };
    let first = start(1, "the-token-of-this-cluster").await;
    let second = start(2, "another-one-by-mistake").await;
    soon(second.ready()).await.unwrap();
    lead(&first, &second).await;
    let row = "the leader … refuses this node's requests: both need the same token";
    why_not_written(&second, word, row).await;
    end([second]).await;

    let second = start(2, "the-token-of-this-cluster").await;
    soon(second.ready()).await.unwrap();
    lead(&first, &second).await;
    second.write(word()).await.unwrap();
    end([second, first]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_keeps_its_certificate_if_a_renewal_lacks_its_address() {
    let (dir, ca, mut kept) = (tempfile::tempdir().unwrap(), Ca::new(), None);
    let (_, member) =
        alone(dir.path(), |host| Some(kept.insert(open(ca.sign("one", &[host]))).clone())).await;
    ca.sign("one", &["elsewhere.example"]);
    // No error comes if the node has just looked by itself.
    assert_ne!(kept.unwrap().reload(), Ok(true));
    end([member]).await;
}

#[tokio::test]
async fn a_cluster_whose_name_is_no_dns_name_cannot_bind_certificates_to_nodes() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), Ca::new());
    let tls = open(ca.sign("one", &["127.0.0.1"])).node_names();
    let builder = node::<Words>(dir.path(), 1).name("our shop").cluster(addresses(1)).tls(tls);
    let row = "certificates cannot be bound to nodes of cluster …: its name is not valid in a DNS name";
    explained(&refusal(builder, row).await, row);
}

#[test]
fn files_that_the_others_would_refuse_are_refused_before_the_node_starts() {
    let (ca, other) = (Ca::new(), Ca::named("another"));
    let good = ca.sign("good", &["127.0.0.1"]);
    let refused = |files: Files, row: &str| {
        let error = Tls::open(TlsFiles { cert: files.cert, key: files.key, ca: files.ca }).unwrap_err();
        explained(&error.to_string(), row);
    };
    refused(ca.sign_expired("old", &["127.0.0.1"]), "the certificate in … expired … ago");
    refused(Files { ca: other.file(), ..good.clone() }, "the certificate in … was not signed by the CA");
    refused(
        Files { key: other.sign("two", &[]).key, ..good },
        "… is not the private key for the certificate in …",
    );
}
