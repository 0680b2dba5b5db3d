//! Files as other tools make them, and files that are something else. Each refusal names what is really
//! wrong.

use std::path::Path;

use rcgen::{BasicConstraints, IsCa, date_time_ymd};

use super::*;

/// Files that `tests/unusual/make.sh` has made with OpenSSL.
fn of_openssl(cert: &str, key: &str) -> Files {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/unusual");
    Files { cert: dir.join(cert), key: dir.join(key), ca: dir.join("ca.pem") }
}

#[test]
fn what_is_not_supported_gets_a_sentence() {
    let ca = Ca::new();
    let expired = ca.intermediate(|params| params.not_after = date_time_ymd(2020, 1, 1));
    let no_ca = ca.intermediate(|params| params.is_ca = IsCa::ExplicitNoCa);
    let is_ca =
        ca.sign_changed("is-ca", &[HOST], |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained));
    for (files, words) in [
        (of_openssl("p521.pem", "p521.key"), "p521.key contains an unsupported key type: use ECDSA"),
        (of_openssl("version-1.pem", "p256.key"), "version-1.pem is not an X.509 version 3 certificate"),
        (is_ca, "is-ca.pem is a CA certificate"),
        (expired.sign("node", &[HOST]), "node.pem comes with an intermediate certificate that expired"),
        (no_ca.sign("node", &[HOST]), "lacks basicConstraints=CA:TRUE"),
        (Files { ca: "/dev/zero".into(), ..ca.sign("node", &[HOST]) }, "/dev/zero is larger than the limit"),
    ] {
        let error = Tls::open(files.into()).unwrap_err().to_string();
        assert!(error.contains(words), "{error:?} should say {words:?}");
    }
}

#[test]
fn a_signature_that_is_not_supported_gets_a_sentence() {
    let node = unchecked(of_openssl("sha512.pem", "p256.key"));
    // At a time when the files are valid, whatever this machine's clock says.
    let at = UnixTime::since_unix_epoch(Duration::from_secs(node.certificate_ends()[0].unix_seconds));
    let error = node
        .in_use()
        .check_requirement(&Requirement::Signed(Side::Client), &node.loaded.files, at)
        .unwrap_err();
    assert!(error.to_string().contains("sha512.pem has an unsupported signature algorithm"), "{error}");
}

#[test]
fn a_key_that_came_through_a_pipe_stays_in_use() {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    let ca = Ca::new();
    let files = ca.sign("node", &[HOST]);
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(&std::fs::read(&files.key).unwrap()).unwrap();
    drop(writer);
    let node = open(Files { key: format!("/dev/fd/{}", reader.as_raw_fd()).into(), ..files });
    assert_eq!(node.reload(), Ok(false));
}

#[test]
fn a_key_is_read_whatever_its_label_and_the_ends_of_its_lines_are() {
    let ca = Ca::new();
    for (from, to) in [
        ("PRIVATE", "EC PRIVATE"),
        ("PRIVATE", "RSA PRIVATE"),
        ("PRIVATE", "ED25519 PRIVATE"),
        ("\n", " \t\r\n"),
        ("\n", "\r"),
    ] {
        let files = ca.sign("node", &[HOST]);
        for file in [&files.key, &files.cert] {
            std::fs::write(file, std::fs::read_to_string(file).unwrap().replace(from, to)).unwrap();
        }
        Tls::open(files.into()).unwrap_or_else(|error| panic!("{to:?}: {error}"));
    }
    let files = ca.sign("node", &[HOST]);
    std::fs::write(
        &files.key,
        std::fs::read_to_string(&files.key).unwrap().replace("PRIVATE", "ENCRYPTED PRIVATE"),
    )
    .unwrap();
    assert!(Tls::open(files.into()).unwrap_err().to_string().contains("`openssl pkey -in '"));
}
