//! `ServerTls`: whom it lets in, and which changed files it takes.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, IsCa, Issuer, KeyIdMethod, KeyPair,
    RevokedCertParams, date_time_ymd,
};
use tokio::io::{DuplexStream, duplex};
use tokio_rustls::rustls::SupportedProtocolVersion;
use tokio_rustls::rustls::version::TLS12;

use super::authorities::{Authorities, ClientAuth};
use super::*;

type Outcome = Result<ServerConnection<DuplexStream>, Option<String>>;

fn options(files: &Files) -> ServerTlsOptions {
    ServerTlsOptions::new(&files.cert, &files.key)
}

/// A handshake with a client that verifies nothing.
async fn visit(
    server: &ServerTls,
    version: &'static SupportedProtocolVersion,
    own: Option<&Files>,
) -> Outcome {
    let config = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
    let config = config
        .dangerous()
        .with_custom_certificate_verifier(Authorities::Anyone.verifier(ClientAuth::NotAsked));
    let config = match own {
        None => config.with_no_client_auth(),
        Some(Files { cert, key, .. }) => {
            let chain = certificates(cert, &fs::read(cert).unwrap()).unwrap();
            config
                .with_client_auth_cert(chain, files::private_key(key, &fs::read(key).unwrap()).unwrap())
                .unwrap()
        }
    };
    let (near, far) = duplex(1 << 16);
    let connecting = TlsConnector::from(Arc::new(config)).connect(HOST.try_into().unwrap(), far);
    tokio::join!(server.accept(near), connecting).0
}

fn says(outcome: Outcome) -> String {
    outcome.unwrap_err().unwrap()
}

async fn is_closed(connection: &mut ServerConnection<DuplexStream>) -> bool {
    connection.flush().await.is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionAborted)
}

#[tokio::test(start_paused = true)]
async fn a_server_speaks_its_versions_and_asks_for_a_certificate_only_with_a_ca() {
    let (ca, other) = (Ca::new(), Ca::named("other"));
    // It starts although it has expired, and although the CA of its clients has not signed it.
    let (own, client) = (other.sign_expired("server", &[HOST]), ca.sign("client", &[]));
    let lenient = ServerTls::open(options(&own).versions(true, false)).unwrap();
    assert_eq!(visit(&lenient, &TLS12, Some(&client)).await.unwrap().certificate(), None);
    assert!(says(visit(&lenient, &TLS13, None).await).contains("no TLS version"));
    assert!(ServerTls::open(options(&own).versions(false, false)).is_err());

    let strict = ServerTls::open(options(&own).client_ca(ca.file())).unwrap();
    for version in [&TLS12, &TLS13] {
        assert!(visit(&strict, version, Some(&client)).await.unwrap().certificate().is_some());
        assert_eq!(says(visit(&strict, version, None).await), "it presented no certificate");
        let foreign = other.sign("foreign", &[]);
        assert!(says(visit(&strict, version, Some(&foreign)).await).contains("was not signed by the CA"));
    }
    let (near, _) = duplex(1);
    assert_eq!(strict.accept(near).await.unwrap_err(), None);
}

#[test]
fn a_server_refuses_a_renewal_that_fails_where_the_certificate_in_use_passes() {
    let (ca, other) = (Ca::new(), Ca::named("other"));
    let own = ca.sign("server", &[HOST]);
    let (strict, lenient) = (options(&own).client_ca(ca.file()), options(&own));
    let [strict, lenient] = [strict, lenient].map(|options| ServerTls::open(options).unwrap());
    for server in [&strict, &lenient] {
        server.reached_at(["127.0.0.1:2379", "unnamed.example:2379"]);
    }
    let early = ca.sign_changed("early", &[HOST], |params| params.not_before = date_time_ymd(3000, 1, 1));
    for (new, words, is_refused) in [
        (ca.sign_expired("old", &[HOST]), "server.pem expired", true),
        (early, "is not valid for another", true),
        (ca.sign("elsewhere", &["elsewhere.example"]), "is not valid for 127.0.0.1", true),
        // Clients may trust another CA than the one that signs them.
        (other.sign("foreign", &[HOST]), "", false),
    ] {
        fs::copy(new.cert, &own.cert).unwrap();
        fs::copy(new.key, &own.key).unwrap();
        for server in [&strict, &lenient] {
            let error = server.reload().err().map(|error| error.to_string());
            assert!(error.is_some() == is_refused && error.iter().all(|it| it.contains(words)), "{error:?}");
        }
        assert_eq!(strict.certificate_ends().iter().any(|end| end.link == ChainLink::Ca), is_refused);
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_closes_the_connections_of_a_removed_ca() {
    let (kept, removed) = (Ca::new(), Ca::named("removed"));
    let cas = kept.dir.path().join("cas.pem");
    fs::write(&cas, [kept.file(), removed.file()].map(|file| fs::read(file).unwrap()).concat()).unwrap();
    let server = ServerTls::open(options(&kept.self_signed("server", &[HOST])).client_ca(&cas)).unwrap();
    let mut stays = visit(&server, &TLS13, Some(&kept.sign("client", &[]))).await.unwrap();
    let mut goes = visit(&server, &TLS12, Some(&removed.sign("client", &[]))).await.unwrap();
    fs::copy(kept.file(), cas).unwrap();
    assert_eq!(server.reload(), Ok(true));
    assert_eq!((is_closed(&mut stays).await, is_closed(&mut goes).await), (false, true));
}

#[tokio::test(start_paused = true)]
async fn a_revoked_certificate_loses_its_connections_and_opens_none() {
    let (place, key, mut params) = (Ca::new(), KeyPair::generate().unwrap(), CertificateParams::default());
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap().pem();
    let issuer = Issuer::new(params, key);
    let (client, key, mut params) =
        (place.sign("client", &[]), KeyPair::generate().unwrap(), CertificateParams::default());
    params.serial_number = Some(7.into());
    let signed = params.signed_by(&key, &issuer).unwrap().pem();
    fs::write(&client.cert, &signed).unwrap();
    fs::write(&client.key, key.serialize_pem()).unwrap();
    // That it stands in this file too does not save it.
    fs::write(place.file(), ca + &signed).unwrap();
    let revoking = |serial: u64| {
        let (this_update, next_update) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: serial.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&issuer).unwrap()
    };
    let file = place.dir.path().join("revoked");
    fs::write(&file, revoking(6).pem().unwrap()).unwrap();
    let own = place.sign("server", &[HOST]);
    let server = ServerTls::open(options(&own).client_ca(place.file()).revocations(&file)).unwrap();
    let mut connection = visit(&server, &TLS13, Some(&client)).await.unwrap();

    fs::write(&file, "half a").unwrap();
    assert!(server.reload().unwrap_err().to_string().contains("revoked cannot be used"));
    fs::write(&file, revoking(7).der()).unwrap();
    assert_eq!(server.reload(), Ok(true));
    assert!(is_closed(&mut connection).await);
    assert_eq!(says(visit(&server, &TLS13, Some(&client)).await), "its certificate was revoked");
}
