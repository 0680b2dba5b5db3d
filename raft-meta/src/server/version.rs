//! The release of etcd that a member reports, and the fields that 3.6 has added to its answers.

use futures::{StreamExt, TryStreamExt};

use super::{Answer, Answers, Server};
use crate::api::{
    DowngradeInfo, ETCD_VERSION, Empty, Error, HashKvAdditions, HashKvRequest, SnapshotAdditions,
    StatusAdditions,
};

/// The first release of etcd with the schema that 3.6 reports.
const STORAGE_VERSION: &str = "3.6.0";

/// The release of etcd that a member reports to its clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum EtcdVersion {
    /// For clients that do not know 3.6.
    V3_5,
    /// [`ETCD_VERSION`].
    #[default]
    V3_6,
}

impl EtcdVersion {
    /// Clients read this as three numbers.
    pub(super) fn release(self) -> &'static str {
        match self {
            Self::V3_5 => "3.5.30",
            Self::V3_6 => ETCD_VERSION,
        }
    }

    /// The body of `/version`.
    pub(super) fn json(self) -> String {
        let rest = match self {
            Self::V3_5 => r#""etcdcluster":"3.5.0""#,
            Self::V3_6 => r#""etcdcluster":"3.6.0","storage":"3.6.0""#,
        };
        format!(r#"{{"etcdserver":"{}",{rest}}}"#, self.release())
    }
}

/// A message with extra fields that cannot be added to its released type. Both parts must be non-empty and
/// consist of one piece.
struct Extended<M, A>(M, A);

impl<M: Answer, A: Answer> Answer for Extended<M, A> {
    fn put_protobuf(&self, out: &mut Vec<u8>) {
        self.0.put_protobuf(out);
        self.1.put_protobuf(out);
    }

    fn protobuf_bytes(&self) -> u64 {
        self.0.protobuf_bytes() + self.1.protobuf_bytes()
    }

    fn put_json(&self, out: &mut String) {
        self.0.put_json(out);
        let end = out.len() - 1;
        self.1.put_json(out);
        out.replace_range(end..end + "}{".len(), ",");
    }
}

impl Server {
    fn extended(&self, message: impl Answer + 'static, additions: impl Answer + 'static) -> Box<dyn Answer> {
        match self.shared.version() {
            EtcdVersion::V3_5 => Box::new(message),
            EtcdVersion::V3_6 => Box::new(Extended(message, additions)),
        }
    }

    pub(super) async fn whole_status(&self, request: Empty) -> Result<Box<dyn Answer>, Error> {
        let status = self.status(request).await?;
        let additions = StatusAdditions {
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: self.size_limit(&status).unwrap_or(0).try_into().unwrap_or(i64::MAX),
            // etcd always sends it.
            downgrade_info: Some(DowngradeInfo::default()),
        };
        Ok(self.extended(status, additions))
    }

    pub(super) async fn whole_snapshot(self, request: Empty) -> Result<Answers, Error> {
        let pieces = self.clone().snapshot(request).await?;
        let additions = SnapshotAdditions { version: STORAGE_VERSION.to_owned() };
        Ok(pieces.map_ok(move |piece| self.extended(piece, additions.clone())).boxed())
    }

    pub(super) async fn whole_hash_kv(&self, request: HashKvRequest) -> Result<Box<dyn Answer>, Error> {
        let requested = request.revision;
        let hash = self.hash_kv(request).await?;
        let hash_revision =
            if requested > 0 { requested } else { hash.header.as_ref().map_or(1, |header| header.revision) };
        Ok(self.extended(hash, HashKvAdditions { hash_revision }))
    }
}
