//! The calls about members and their health.

use std::time::Duration;

use openraft_node::{Consistency, WriteError};

use super::Server;
use crate::api::{
    AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType, ETCD_VERSION, Empty, Error, Member,
    MemberListRequest, MemberListResponse, MoveLeaderRequest, StatusResponse,
};
use crate::store::{Action, Head};

const ANNOUNCES_AGAIN_AFTER: Duration = Duration::from_millis(200);

impl Server {
    fn announcement(&self) -> Member {
        let settings = &self.shared.settings;
        Member {
            id: self.id(),
            name: settings.name.clone(),
            client_urls: settings.client_urls.clone(),
            ..Member::default()
        }
    }

    /// Writes this member's name and client URLs.
    pub(super) async fn announce(&self) {
        while self.node.write_and_apply(Action::Announce(self.announcement()).into()).await.is_err() {
            self.shared.env.sleep(ANNOUNCES_AGAIN_AFTER).await;
        }
        self.shared.change(|state| state.is_announced = true);
        tracing::info!(name = self.shared.settings.name, id = self.id(), "ready to serve client requests");
    }

    /// Lists the members of the library's cluster, with what they have announced.
    pub async fn member_list(&self, request: MemberListRequest) -> Result<MemberListResponse, Error> {
        let consistency = if request.linearizable { Consistency::Linearizable } else { Consistency::Stale };
        let mut announced = self.read(consistency, |view| view.members()).await?;
        announced.insert(0, self.announcement());
        let members = self.node.status().members.into_iter().map(|member| Member {
            id: member.id,
            peer_urls: vec![format!("http://{}", member.address)],
            is_learner: !member.voter,
            ..announced.iter().find(|known| known.id == member.id).cloned().unwrap_or_default()
        });
        Ok(MemberListResponse { header: self.header(0), members: members.collect() })
    }

    /// Says how this member stands. It asks no other.
    pub async fn status(&self, _: Empty) -> Result<StatusResponse, Error> {
        let (head, file_bytes) =
            self.read(Consistency::Stale, |view| Ok((view.head().clone(), view.file_bytes()?))).await?;
        let (status, header) = (self.node.status(), self.header(head.revision));
        let alarms = self
            .alarms(&head)
            .into_iter()
            .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.name()));
        Ok(StatusResponse {
            version: ETCD_VERSION.to_owned(),
            db_size: file_bytes.cast_signed(),
            leader: status.leader.unwrap_or(0),
            raft_index: status.committed_index.unwrap_or(0),
            raft_term: header.as_ref().map_or(0, |header| header.raft_term),
            raft_applied_index: status.applied_index.unwrap_or(0),
            errors: self
                .check_leader()
                .err()
                .map(|error| error.message.into_owned())
                .into_iter()
                .chain(alarms)
                .collect(),
            // An empty database has a few pages too.
            db_size_in_use: (head.used_bytes + (16 << 10)).min(file_bytes).cast_signed(),
            is_learner: status.role == "learner",
            header,
        })
    }

    /// The alarms that clients have raised, and this member's own: while its quota is used up, and if its state differs from
    /// the leader's.
    pub(super) fn alarms(&self, head: &Head) -> Vec<AlarmMember> {
        let is_full = self.shared.settings.quota_bytes.is_some_and(|quota| head.used_bytes >= quota);
        let own = [(is_full, AlarmType::NoSpace), (self.check_state().is_err(), AlarmType::Corrupt)];
        let own = own
            .into_iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, kind)| AlarmMember { member_id: self.id(), alarm: kind.into() });
        head.alarms.iter().cloned().chain(own).collect()
    }

    /// Lists, raises or ends alarms.
    pub async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse, Error> {
        if request.action() != AlarmAction::Get {
            let outcome = self.write(Action::Alarm(request)).await?;
            return Ok(AlarmResponse {
                header: self.header(outcome.revision),
                alarms: outcome.alarm.into_iter().collect(),
            });
        }
        let head = self.read(Consistency::Linearizable, |view| Ok(view.head().clone())).await?;
        let mut alarms = self.alarms(&head);
        alarms.retain(|alarm| request.alarm() == AlarmType::None || alarm.alarm == request.alarm);
        Ok(AlarmResponse { header: self.header(head.revision), alarms })
    }

    /// Hands over to another voter. As in etcd, only the leader takes this call.
    pub async fn move_leader(&self, request: MoveLeaderRequest) -> Result<Empty, Error> {
        let status = self.node.status();
        if status.leader != Some(status.id) {
            return Err(Error::NOT_LEADER);
        }
        if !status.members.iter().any(|member| member.id == request.target_id && member.voter) {
            return Err(Error::BAD_TRANSFEREE);
        }
        match self.node.transfer_leader(Some(request.target_id)).await {
            Ok(_) => {
                // The client asks for the status next, and expects the new leader there.
                drop(self.node.raft_node().confirm_read(Consistency::Linearizable).await);
                Ok(Empty {})
            }
            Err(error @ WriteError::Refused { .. }) => Err(Error::BAD_TRANSFEREE.because(error)),
            Err(error) => Err(Error::TIMED_OUT.because(error)),
        }
    }
}
