//! The calls about one member: its health, its hash and its file.

use std::pin::pin;
use std::time::Duration;

use openraft_node::{Consistency, WriteError};

use super::upkeep::{QUOTA_ADVICE, QUOTA_USED_UP};
use super::{Server, WAIT_TIMEOUT};
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, Empty, Error, HashKvRequest,
    HashKvResponse, HeaderOnly, Member, MoveLeaderRequest, StatusResponse,
};
use crate::store::{Action, Head};

const ANNOUNCE_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member that has caught up waits for its announcement before it serves without one.
const ANNOUNCE_GRACE: Duration = Duration::from_secs(2);

impl Server {
    pub(super) fn announcement(&self) -> Member {
        let settings = &self.shared.settings;
        Member {
            id: self.id(),
            name: settings.name.clone(),
            client_urls: settings.client_urls.clone(),
            ..Member::default()
        }
    }

    /// Writes this member's name and client URLs, and starts serving.
    pub(super) async fn announce(&self) {
        self.raise_new_cluster().await;
        let mut announcing = pin!(self.write_announcement());
        tokio::select! {
            biased;
            () = &mut announcing => self.start_serving().await,
            () = self.catch_up_without_writing() => {
                futures::join!(self.start_serving(), announcing);
            }
        }
    }

    async fn write_announcement(&self) {
        while self.node.write_and_apply(Action::Announce(self.announcement()).into()).await.is_err() {
            self.shared.env.sleep(ANNOUNCE_RETRY_INTERVAL).await;
        }
    }

    /// Full disks can refuse the announcement, and only clients can free their space.
    async fn catch_up_without_writing(&self) {
        while self.read(Consistency::Linearizable, |_| Ok(())).await.is_err() {
            self.shared.env.sleep(ANNOUNCE_RETRY_INTERVAL).await;
        }
        // Clients expect to find a serving member's URLs in the member list.
        self.shared.env.sleep(ANNOUNCE_GRACE).await;
    }

    async fn start_serving(&self) {
        self.shared.until(|state| state.admits_clients).await;
        self.shared.change(|state| state.has_caught_up = true);
        tracing::info!(name = self.shared.settings.name, id = self.id(), "ready to serve client requests");
        if self.node.status().members.len() > 1 {
            // The script of Bitnami's chart waits for this exact line at each restart.
            tracing::info!("established TCP streaming connection with remote peer");
        }
        self.warn_of_open_peer_port();
    }

    /// Reports this member's status, without contacting other members.
    pub async fn status(&self, _: Empty) -> Result<StatusResponse, Error> {
        if self.head_if_fenced().is_none() {
            self.knows_accounts().await?;
            self.read_as_caller(Consistency::Stale, |_, _| Ok(())).await?;
        }
        self.own_status().await
    }

    /// A fenced state cannot be read, but the member must still show its alarm. With authentication enabled,
    /// this returns `None`, and the error `corrupt cluster` serves that purpose.
    fn head_if_fenced(&self) -> Option<Head> {
        if self.check_state().is_ok() {
            return None;
        }
        let head = self.shared.state().head.clone();
        head.auth_enabled_at.is_none().then_some(head)
    }

    pub(super) async fn own_status(&self) -> Result<StatusResponse, Error> {
        let (head, file_bytes, bytes_in_use) = match self.head_if_fenced() {
            Some(head) => (head.clone(), head.used_bytes, head.used_bytes),
            None => {
                self.read(Consistency::Stale, |view| {
                    Ok((view.head().clone(), view.file_bytes()?, view.bytes_in_use()))
                })
                .await?
            }
        };
        let status = self.node.status();
        let header = self.header(head.revision);
        let alarms = self.alarms(&head);
        let mut errors = Vec::new();
        if let Err(error) = self.check_leader() {
            errors.push(error.message.into_owned());
        }
        for alarm in alarms {
            errors.push(format!("memberID:{} alarm:{} ", alarm.member_id, alarm.name()));
        }
        Ok(StatusResponse {
            version: self.shared.version().release().to_owned(),
            db_size: file_bytes.cast_signed(),
            leader: status.leader.unwrap_or(0),
            raft_index: status.committed_index.unwrap_or(0),
            raft_term: header.as_ref().map_or(0, |header| header.raft_term),
            raft_applied_index: status.applied_index.unwrap_or(0),
            errors,
            db_size_in_use: bytes_in_use.cast_signed(),
            is_learner: status.role == "learner",
            header,
        })
    }

    /// The alarms that clients have raised, followed by this member's own: `NOSPACE` while its disk, its
    /// quota or the leader's quota is used up, and `CORRUPT` while its state diverges from the majority.
    pub(super) fn alarms(&self, head: &Head) -> Vec<AlarmMember> {
        let is_full = self.is_at_quota(head) || self.node.lacks_room();
        let mut alarms = head.alarms.clone();
        if is_full {
            alarms.push(AlarmMember { member_id: self.id(), alarm: AlarmType::NoSpace.into() });
        }
        if self.check_state().is_err() {
            alarms.push(AlarmMember { member_id: self.id(), alarm: AlarmType::Corrupt.into() });
        }
        alarms
    }

    /// Lists, raises or clears alarms.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Error> {
        if request.action() != AlarmAction::Get {
            let disarms =
                request.action() == AlarmAction::Deactivate && request.alarm() == AlarmType::NoSpace;
            let outcome = self.write(Action::Alarm(request)).await?;
            if disarms && outcome.alarm.is_none() {
                self.await_free_space().await?;
            }
            return Ok(AlarmResponse {
                header: self.header(outcome.revision),
                alarms: outcome.alarm.into_iter().collect(),
            });
        }
        let head = match self.head_if_fenced() {
            Some(head) => head,
            None => self.read_as_caller(Consistency::Linearizable, |view, _| Ok(view.head().clone())).await?,
        };
        let mut alarms = self.alarms(&head);
        alarms.retain(|alarm| request.alarm() == AlarmType::None || alarm.alarm == request.alarm);
        Ok(AlarmResponse { header: self.header(head.revision), alarms })
    }

    /// This member's own alarm only clears with its cause. Waits for a running sweep, which may free enough
    /// space.
    async fn await_free_space(&self) -> Result<(), Error> {
        let swept = self.shared.until(|state| state.head.is_swept_to(state.head.compacted));
        let _ = self.shared.env.timeout(WAIT_TIMEOUT, swept).await;
        let advice = match (self.has_used_up_quota().await, self.node.lacks_room()) {
            (true, _) => format!("{QUOTA_USED_UP}. {QUOTA_ADVICE}"),
            (_, true) => "the disk is nearly full: free some space, or delete keys and compact".to_owned(),
            _ => return Ok(()),
        };
        Err(Error::new(
            tonic::Code::FailedPrecondition,
            format!(
                "the NOSPACE alarm cannot be disarmed, but clears automatically once its cause is gone: \
                 {advice}"
            ),
        ))
    }

    /// Transfers leadership to another voter. As in etcd, only the leader accepts this call.
    pub async fn move_leader(&self, request: MoveLeaderRequest) -> Result<Empty, Error> {
        let status = self.node.status();
        if status.leader != Some(status.id) {
            return Err(Error::NOT_LEADER);
        }
        self.check_root(Consistency::Stale).await?;
        if !status.members.iter().any(|member| member.id == request.target_id && member.voter) {
            return Err(Error::BAD_TRANSFEREE);
        }
        match self.node.transfer_leader(Some(request.target_id)).await {
            Ok(_) => {
                // The client asks for the status next, and expects the new leader there.
                drop(self.node.confirm_read(Consistency::Linearizable).await);
                Ok(Empty {})
            }
            Err(error @ WriteError::Refused { .. }) => Err(Error::BAD_TRANSFEREE.because(error)),
            Err(error) => Err(Error::TIMED_OUT.because(error)),
        }
    }

    /// Hashes this member's keys and their history, which reads all of them.
    pub async fn hash_kv(&self, request: HashKvRequest) -> Result<HashKvResponse, Error> {
        self.check_root(Consistency::Stale).await?;
        let reading = self.scan_as_caller(Consistency::Stale, move |view, _| {
            Ok((view.head().revision, view.head().compacted, view.hash_of_keys(request.revision)?))
        });
        let (revision, compact_revision, hash) = reading.await?;
        // An empty store hashes to 0, which clients treat as a missing hash.
        Ok(HashKvResponse { header: self.header(revision), hash: hash.max(1), compact_revision })
    }

    /// Like [`hash_kv`](Self::hash_kv), at the latest revision.
    pub async fn hash(&self, _: Empty) -> Result<HashKvResponse, Error> {
        Ok(HashKvResponse { compact_revision: 0, ..self.hash_kv(HashKvRequest::default()).await? })
    }

    /// Shrinks this member's file. The member keeps serving in the meantime.
    pub async fn defragment(&self, _: Empty) -> Result<HeaderOnly, Error> {
        self.check_root(Consistency::Linearizable).await?;
        tokio::select! {
            biased;
            shrunk = self.node.shrink_state() => shrunk.map_err(|error| Error::new(tonic::Code::Aborted, error.to_string()))?,
            error = self.interruption(false) => return Err(error),
        }
        let revision = self.shared.state().head.revision;
        Ok(HeaderOnly { header: self.header(revision) })
    }
}
