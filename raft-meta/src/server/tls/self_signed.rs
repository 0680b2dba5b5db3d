//! Generates a self-signed certificate, as etcd does for `--auto-tls` and `--peer-auto-tls`.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openraft_node::adapters::system::fs::{self, File, Open};
use openraft_node::adapters::system::unix_seconds;
use openraft_node::{ServerTls, ServerTlsOptions};
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, date_time_ymd};

const DAY_S: u64 = 24 * 3_600;
/// A certificate that expires within this time is replaced.
const RENEWED_WITHIN_S: u64 = 30 * DAY_S;
/// A date in a certificate has four digits for the year.
const MAX_YEARS: u32 = 1_000;

/// Returns the paths of a certificate and its key in `directory`. Unless usable files that do not expire soon
/// already exist, generates them for `hosts`, valid for `years`.
///
/// # Errors
/// If a host name is not valid in a certificate, or the files cannot be written.
pub(crate) fn self_signed(
    directory: &Path,
    hosts: &[String],
    years: u32,
) -> Result<(PathBuf, PathBuf), String> {
    self_signed_at(directory, hosts, years, unix_seconds())
}

fn self_signed_at(
    directory: &Path,
    hosts: &[String],
    years: u32,
    now: u64,
) -> Result<(PathBuf, PathBuf), String> {
    let cert = directory.join("cert.pem");
    let key = directory.join("key.pem");
    // A crash between the two writes leaves a key that does not match the certificate. Both are then
    // regenerated.
    let ends = ServerTls::open(ServerTlsOptions::new(&cert, &key)).map(|there| there.certificate_ends());
    if ends.is_ok_and(|ends| ends.iter().all(|end| end.unix_seconds > now + RENEWED_WITHIN_S)) {
        return Ok((cert, key));
    }
    let (new_cert, new_key) = make(hosts, years, now)
        .map_err(|error| format!("cannot generate a certificate for {hosts:?}: {error}"))?;
    let stored = fs::create_dir_all(directory, 0o700)
        .and_then(|()| replace(&key, &new_key))
        .and_then(|()| replace(&cert, &new_cert))
        .and_then(|()| fs::sync_dir(directory));
    stored.map_err(|error| format!("cannot write a certificate to {}: {error}", directory.display()))?;
    tracing::info!(file = %cert.display(), "generated a self-signed certificate");
    Ok((cert, key))
}

/// A certificate and its key, in PEM.
fn make(hosts: &[String], years: u32, now: u64) -> Result<(String, String), rcgen::Error> {
    let names: Vec<_> = hosts.iter().map(|host| host.trim_matches(['[', ']']).to_owned()).collect();
    let mut params = CertificateParams::new(names)?;
    let key = KeyPair::generate()?;
    let epoch = date_time_ymd(1970, 1, 1);
    // The clock of a client may be behind.
    params.not_before = epoch + Duration::from_secs(now.saturating_sub(DAY_S));
    params.not_after = epoch + Duration::from_secs(now + u64::from(years.clamp(1, MAX_YEARS)) * 365 * DAY_S);
    params.extended_key_usages = vec![ServerAuth, ClientAuth];
    // Leave out the common name, which would be taken for a user.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "raft-meta");
    Ok((params.self_signed(&key)?.pem(), key.serialize_pem()))
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let draft = file.with_extension("new");
    let written = File::private(&draft, Open::Emptied)?;
    written.write_at(text.as_bytes(), 0)?;
    written.sync_all()?;
    fs::rename(&draft, file)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use openraft_node::{Tls, TlsFiles};

    use super::*;

    #[test]
    fn a_certificate_is_kept_until_it_ends_soon_or_its_key_is_another() {
        let (data, now) = (tempfile::tempdir().unwrap(), unix_seconds());
        let (directory, hosts) =
            (data.path().join("fixtures/peer"), ["[::1]".to_owned(), "a.example".to_owned()]);
        let on_day = |day: u64| {
            let (cert, _) = self_signed_at(&directory, &hosts, 1, now + day * DAY_S).unwrap();
            std::fs::read(cert).unwrap()
        };
        let (cert, key) = self_signed(&directory, &hosts, 1).unwrap();
        Tls::open(TlsFiles { cert: cert.clone(), key: key.clone(), ca: cert.clone() }).unwrap();
        let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
        assert_eq!([mode(&key), mode(&directory), mode(directory.parent().unwrap())], [0o600, 0o700, 0o700]);

        let first = std::fs::read(cert).unwrap();
        assert_eq!(on_day(334), first);
        let second = on_day(336);
        assert_ne!(second, first);
        std::fs::write(key, KeyPair::generate().unwrap().serialize_pem()).unwrap();
        assert_ne!(on_day(336), second);
    }
}
