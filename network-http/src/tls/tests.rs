//! Both sides of a handshake, with every wrong certificate.

use std::time::Duration;

use openraft_test_support::certificates::{Ca, Files};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::authorities::provider;
use super::files::certificates;
use super::renewal::RELOAD_INTERVAL;
use super::*;
use crate::client::Dialer;

mod renewals;
mod servers;
mod unusual;
mod without_a_ca;

const HOST: &str = "127.0.0.1";
const LONG: Duration = Duration::from_secs(60);

impl From<Files> for TlsFiles {
    fn from(files: Files) -> Self {
        Self { cert: files.cert, key: files.key, ca: files.ca }
    }
}

fn open(files: Files) -> Tls {
    Tls::open(files.into()).unwrap()
}

/// Like `open`, but does not look at the certificate.
fn unchecked(files: Files) -> Tls {
    Tls::of(Loaded::read(TlsFiles::from(files).into()).unwrap())
}

/// A client that trusts the CA and shows nothing.
fn without_certificate(ca: &Ca) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(certificates(&ca.file(), &std::fs::read(ca.file()).unwrap()).unwrap().remove(0)).unwrap();
    let client = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]).unwrap();
    Arc::new(client.with_root_certificates(roots).with_no_client_auth())
}

/// What the server says of the client, and the client of the server. `None` if all is well.
async fn shake_hands(server: &Tls, client: &Tls) -> (Option<String>, Option<String>) {
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let accepting = async {
        let (stream, _) = listener.accept().await.unwrap();
        server.accept(stream.into()).await
    };
    let dialer = Dialer::new(Some(client.clone()), LONG);
    let (accepted, dialed) = tokio::join!(accepting, dialer.dial(&address));
    (accepted.err().map(|rejected| rejected.map_or_else(String::new, |it| it.reason)), dialed.err())
}

#[tokio::test]
async fn two_certificates_of_one_ca_accept_each_other() {
    let ca = Ca::new();
    let (server, client) = (open(ca.sign("server", &[HOST])), open(ca.sign("client", &[])));
    assert_eq!(shake_hands(&server, &client).await, (None, None));
}

#[tokio::test]
async fn every_wrong_certificate_of_a_client_is_refused_and_both_sides_say_why() {
    let (ca, other) = (Ca::new(), Ca::named("another"));
    let server = open(ca.sign("server", &[HOST]));
    let foreign = Files { ca: ca.file(), ..other.sign("foreign", &[HOST]) };
    let table = [
        (unchecked(foreign), "was not signed by the CA", "it does not trust the CA"),
        (unchecked(ca.self_signed("alone", &[HOST])), "was not signed by the CA", "it does not trust the CA"),
        (unchecked(ca.sign_expired("old", &[HOST])), "its certificate expired", "it has expired"),
    ];
    for (client, server_says, client_says) in table {
        let (of_client, of_server) = shake_hands(&server, &client).await;
        assert!(of_client.as_ref().is_some_and(|words| words.contains(server_says)), "{of_client:?}");
        assert!(of_server.as_ref().is_some_and(|words| words.contains(client_says)), "{of_server:?}");
    }
}

#[tokio::test]
async fn every_wrong_certificate_of_a_server_is_refused_and_the_client_says_why() {
    let (ca, other) = (Ca::new(), Ca::new());
    let client = open(ca.sign("client", &[]));
    let foreign = Files { ca: ca.file(), ..other.sign("foreign", &[HOST]) };
    let table = [
        (unchecked(foreign), "its certificate was not signed by the CA"),
        (unchecked(ca.self_signed("alone", &[HOST])), "its certificate was not signed by the CA"),
        (unchecked(ca.sign_expired("old", &[HOST])), "its certificate expired"),
        (
            open(ca.sign("elsewhere", &["elsewhere.example", "127.0.0.9"])),
            "its certificate is not valid for 127.0.0.1: it has elsewhere.example, 127.0.0.9",
        ),
    ];
    for (server, words) in table {
        let (_, of_server) = shake_hands(&server, &client).await;
        assert!(of_server.as_ref().is_some_and(|said| said.contains(words)), "{of_server:?}");
    }
}

#[tokio::test]
async fn a_client_without_a_certificate_is_refused() {
    let ca = Ca::new();
    let server = open(ca.sign("server", &[HOST]));
    let client = open(ca.sign("client", &[]));
    Arc::make_mut(&mut client.loaded.in_use.lock()).client = without_certificate(&ca);
    let (of_client, of_server) = shake_hands(&server, &client).await;
    assert_eq!(of_client.as_deref(), Some("it presented no certificate"));
    assert_eq!(of_server.as_deref(), Some("it requires a certificate, and none was presented"));
}

#[tokio::test]
async fn a_client_that_sends_a_request_at_once_learns_that_it_needs_a_certificate() {
    let ca = Ca::new();
    let (server, client) = (open(ca.sign("server", &[HOST])), without_certificate(&ca));
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let refusing = async {
        let (stream, _) = listener.accept().await.unwrap();
        server.accept(stream.into()).await.unwrap_err().unwrap().close().await;
    };
    let asking = async {
        let name = HOST.to_owned().try_into().unwrap();
        let mut stream = TlsConnector::from(client).connect(name, stream).await.unwrap();
        stream.write_all(&[b'x'; 1000]).await.unwrap();
        stream.flush().await.unwrap();
        stream.read_u8().await.unwrap_err()
    };
    let ((), error) = tokio::join!(refusing, asking);
    assert_eq!(explain::handshake(&error), "it requires a certificate, and none was presented");
}

#[test]
fn files_that_cannot_be_used_are_refused_at_once_with_their_name_and_the_reason() {
    let (ca, other) = (Ca::new(), Ca::new());
    let good = ca.sign("good", &[HOST]);
    let table = [
        (ca.sign_expired("old", &[HOST]), "old.pem expired"),
        (Files { ca: other.file(), ..good.clone() }, "good.pem was not signed by the CA"),
        (
            Files { key: ca.sign("two", &[HOST]).key, ..good.clone() },
            "two.key is not the private key for the certificate",
        ),
        (Files { key: ca.file(), ..good.clone() }, "ca.pem contains no PEM private key"),
        (Files { cert: good.key.clone(), ..good.clone() }, "good.key contains no PEM certificate"),
        (Files { ca: ca.dir.path().join("nowhere"), ..good.clone() }, "nowhere cannot be read"),
    ];
    for (files, words) in table {
        let error = Tls::open(files.into()).unwrap_err().to_string();
        assert!(error.contains(words), "{error:?} should say {words:?}");
    }
}

#[tokio::test]
async fn changed_files_are_used_for_new_connections_and_a_broken_one_changes_nothing() {
    let (ca, next) = (Ca::new(), Ca::new());
    let files = ca.sign("server", &[HOST]);
    let (server, client) = (open(files.clone()), open(ca.sign("client", &[])));
    assert_eq!(server.reload(), Ok(false));

    std::fs::write(&files.cert, "half a").unwrap();
    let error = server.reload().unwrap_err().to_string();
    assert!(error.contains("server.pem contains no PEM certificate"), "{error}");
    assert_eq!(server.reload(), Ok(false), "what was said is not said again");
    assert_eq!(shake_hands(&server, &client).await, (None, None));

    let renewed = next.sign("renewed", &[HOST]);
    for (new, old) in [(&renewed.cert, &files.cert), (&renewed.key, &files.key), (&renewed.ca, &files.ca)] {
        std::fs::copy(new, old).unwrap();
    }
    assert_eq!(server.reload(), Ok(true));
    assert!(shake_hands(&server, &client).await.1.is_some());
    assert_eq!(shake_hands(&server, &open(next.sign("client", &[]))).await, (None, None));
}

#[tokio::test(start_paused = true)]
async fn a_server_looks_at_its_files_by_itself() {
    let ca = Ca::new();
    let files = ca.sign("server", &[HOST]);
    let server = open(files.clone());
    let before = server.in_use();
    let renewed = ca.sign("renewed", &[HOST]);
    std::fs::copy(renewed.key, files.key).unwrap();
    std::fs::copy(renewed.cert, files.cert).unwrap();
    let changed = async {
        while Arc::ptr_eq(&before, &server.in_use()) {
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    };
    tokio::select! {
        () = server.clone().keep_loaded() => {}
        () = changed => {}
    }
}

#[tokio::test]
async fn http2_is_offered_only_for_a_connection_that_will_speak_it() {
    let ca = Ca::new();
    let (server, client) = (open(ca.sign("server", &[HOST])), open(ca.sign("client", &[])));
    let listener = TcpListener::bind((HOST, 0)).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let dialer = Dialer::new(Some(client), LONG);
    for (dialer, expected) in [(dialer.clone(), None), (dialer.for_http2(), Some(credentials::HTTP2))] {
        let accepting = async {
            let (stream, _) = listener.accept().await.unwrap();
            tokio_rustls::TlsAcceptor::from(server.in_use().server.clone()).accept(stream).await.unwrap()
        };
        let (accepted, dialed) = tokio::join!(accepting, dialer.connect(&address));
        dialed.unwrap();
        assert_eq!(accepted.get_ref().1.alpn_protocol(), expected);
    }
}
