//! One certificate as its own CA, and certificates that nobody verifies.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::*;

/// As `openssl req -x509` makes it, with itself as the CA.
fn own_ca(place: &Ca, name: &str, host: &str, until: i32) -> Files {
    let (mut params, key) =
        (CertificateParams::new([host.to_owned()]).unwrap(), KeyPair::generate().unwrap());
    (params.is_ca, params.not_after) =
        (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(until, 1, 1));
    let [cert, key_file] = ["pem", "key"].map(|ending| place.dir.path().join(format!("{name}.{ending}")));
    std::fs::write(&cert, params.self_signed(&key).unwrap().pem()).unwrap();
    std::fs::write(&key_file, key.serialize_pem()).unwrap();
    Files { ca: cert.clone(), cert, key: key_file }
}

fn anyone(files: Files) -> Tls {
    Tls::trusting_anyone(files.cert, files.key).unwrap()
}

#[tokio::test]
async fn a_certificate_that_is_its_own_ca_passes_on_both_sides_with_its_dates_and_its_host() {
    let place = Ca::new();
    let good = open(own_ca(&place, "good", HOST, 4000));
    assert_eq!(shake_hands(&good, &good).await, (None, None));

    let elsewhere = open(own_ca(&place, "elsewhere", "elsewhere.example", 4000));
    assert!(shake_hands(&elsewhere, &elsewhere).await.1.unwrap().contains("is not valid for 127.0.0.1"));

    let old = own_ca(&place, "old", HOST, 2020);
    assert!(Tls::open(old.clone().into()).unwrap_err().to_string().contains("old.pem expired"));
    let (lenient, old) = (anyone(old.clone()), unchecked(old));
    assert!(shake_hands(&old, &lenient).await.0.unwrap().contains("its certificate expired"));
    assert!(shake_hands(&lenient, &old).await.1.unwrap().contains("its certificate expired"));

    let alike = anyone(own_ca(&place, "alike", HOST, 4000));
    assert!(shake_hands(&good, &alike).await.0.is_some_and(|said| said.contains("its certificate")));
    assert!(shake_hands(&alike, &good).await.1.is_some_and(|said| said.contains("its certificate")));
}

#[tokio::test]
async fn the_certificate_of_the_ca_is_of_no_use_without_its_key() {
    let ca = Ca::new();
    let own = ca.sign("own", &[HOST]);
    let chain = certificates(&ca.file(), &std::fs::read(ca.file()).unwrap()).unwrap();
    let key = files::private_key(&own.key, &std::fs::read(&own.key).unwrap()).unwrap();
    let key = provider().key_provider.load_private_key(key).unwrap();
    let (server, client) = (open(own.clone()), open(own));
    let mut config = ClientConfig::clone(&client.in_use().client);
    config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    Arc::make_mut(&mut client.loaded.in_use.lock()).client = Arc::new(config);
    assert!(shake_hands(&server, &client).await.0.is_some_and(|said| said.contains("its certificate")));
}

#[tokio::test]
async fn who_trusts_anyone_takes_every_certificate_but_demands_one() {
    let (ca, other) = (Ca::new(), Ca::new());
    let (server, client) = (anyone(ca.sign_expired("old", &[])), anyone(other.self_signed("alone", &[])));
    assert_eq!(shake_hands(&server, &client).await, (None, None));
    assert_eq!(server.certificate_ends(), []);

    Arc::make_mut(&mut client.loaded.in_use.lock()).client = without_certificate(&ca);
    let server = anyone(ca.sign("server", &[HOST]));
    assert_eq!(shake_hands(&server, &client).await.0.as_deref(), Some("it presented no certificate"));
}

#[tokio::test]
async fn a_certificate_that_is_not_verified_proves_no_role_and_no_node() {
    let tls = anyone(Ca::new().self_signed("alone", &["node-1.shop"]));
    assert_eq!(tls.check_cluster_name("shop"), Ok(()));
    assert!(tls.clone().node_names().check_cluster_name("shop").is_err());

    let tls = tls.roles();
    let (accepted, dialed) = renewals::connect(&tls, &tls).await;
    for peer_certificate in [accepted.peer_certificate().unwrap(), dialed.peer_certificate().unwrap()] {
        assert_eq!(peer_certificate.certified("shop").role, None);
        assert!(peer_certificate.is_of_node("its", &1, "shop").is_err());
    }
}
