//! The calls that list and change members.
//!
//! The library only admits a running node. So an added member is at first only *expected*: a row with its id and
//! peer URL. Its process looks up that row and joins. The quorum grows once it has caught up.

use openraft_node::axum::extract::State;
use openraft_node::axum::http::StatusCode;
use openraft_node::axum::routing::get;
use openraft_node::axum::{Json, Router};
use openraft_node::{BasicNode, Consistency, MembershipChange, Node, ReadError, WriteError};
use serde::{Deserialize, Serialize};

use super::{Server, Url};
use crate::api::{
    Error, Member, MemberAddRequest, MemberAddResponse, MemberChangeRequest, MemberListRequest,
    MemberListResponse,
};
use crate::store::{Action, Store};

/// The route on the peer port that lists current and expected members.
pub const EXPECTED_PATH: &str = "/raft-meta/v1/expected";

/// The answer of [`EXPECTED_PATH`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Expected {
    /// The cluster's name.
    pub cluster: String,
    /// All members, including those that have not started: id, peer address, and whether it is to be a learner.
    pub members: Vec<(u64, String, bool)>,
}

impl Expected {
    /// Reads the current members of the cluster of `node`.
    pub(crate) async fn read(node: &Node<Store>) -> Result<Self, ReadError> {
        let rows = node.read_with(Consistency::Linearizable, |view| view.members()).await?;
        let status = node.status();
        let joined = status
            .members
            .into_iter()
            .map(|member| (member.id, member.address, !member.voter && !member.promote));
        let expected = rows.into_iter().filter_map(|mut row| {
            let url: Url = row.peer_urls.pop()?.parse().ok()?;
            Some((row.id, url.address, row.is_learner))
        });
        Ok(Self { cluster: status.cluster, members: joined.chain(expected).collect() })
    }
}

/// The route [`EXPECTED_PATH`].
pub fn peer_routes(node: Node<Store>) -> Router {
    Router::new().route(EXPECTED_PATH, get(serve_expected)).with_state(node)
}

async fn serve_expected(State(node): State<Node<Store>>) -> Result<Json<Expected>, (StatusCode, String)> {
    Expected::read(&node)
        .await
        .map(Json)
        .map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))
}

/// A member, and whether it has joined.
type Listed = (Member, bool);

/// Converts the result of a membership change. Any refusal by the library is reported as `refusal`.
fn membership_result<T>(changed: Result<T, WriteError>, refusal: Error) -> Result<(), Error> {
    changed.map(drop).map_err(|error| match error {
        WriteError::Refused { .. } => refusal.because(error),
        error => error.into(),
    })
}

impl Server {
    /// Combines the Raft membership with what each member has announced, and adds the expected members.
    fn listed(&self, mut rows: Vec<Member>) -> Vec<Listed> {
        let joined = self.node.status().members;
        let is_tls = self.shared.settings.peers_use_tls;
        rows.insert(0, self.announcement());
        let mut members: Vec<_> = joined
            .iter()
            .map(|member| Member {
                id: member.id,
                peer_urls: vec![Url { is_tls, address: member.address.clone() }.to_string()],
                is_learner: !member.voter,
                ..rows.iter().find(|row| row.id == member.id).cloned().unwrap_or_default()
            })
            .map(|member| (member, true))
            .collect();
        rows.retain(|row| !row.peer_urls.is_empty() && joined.iter().all(|member| member.id != row.id));
        members.extend(rows.into_iter().map(|row| (row, false)));
        members.sort_by_key(|(member, _)| member.id);
        members
    }

    /// Lists the members.
    pub async fn member_list(&self, request: MemberListRequest) -> Result<MemberListResponse, Error> {
        self.knows_accounts().await?;
        let consistency = if request.linearizable { Consistency::Linearizable } else { Consistency::Stale };
        Ok(self.list_of(self.read_as_caller(consistency, |view, _| Ok(view.members()?)).await?))
    }

    fn list_of(&self, rows: Vec<Member>) -> MemberListResponse {
        MemberListResponse {
            header: self.header(0),
            members: self.listed(rows).into_iter().map(|(member, _)| member).collect(),
        }
    }

    async fn before_a_change(&self) -> Result<Vec<Listed>, Error> {
        let rows = self.read_as_caller(Consistency::Linearizable, |view, rights| {
            rights.check_root()?;
            Ok(view.members()?)
        });
        Ok(self.listed(rows.await?))
    }

    /// Lists the members after a change. This never fails, because the change has already taken effect, and may
    /// have removed this very member.
    async fn after_a_change(&self) -> MemberListResponse {
        let rows = match self.read(Consistency::Linearizable, |view| view.members()).await {
            Err(_) => self.read(Consistency::Stale, |view| view.members()).await,
            rows => rows,
        };
        self.list_of(rows.unwrap_or_default())
    }

    /// Checks that `urls` is a single valid URL that no member other than `id` uses, and returns it.
    fn free_url(&self, urls: &[String], id: u64, members: &[Listed]) -> Result<Url, Error> {
        let [url] = urls else {
            return Err(Error::BAD_URLS.because("a member must have exactly one peer URL"));
        };
        let url: Url = url.parse().map_err(|wanted| Error::BAD_URLS.because(wanted))?;
        if url.is_tls != self.shared.settings.peers_use_tls {
            return Err(Error::BAD_URLS.because("peer URLs must be all http or all https"));
        }
        match members.iter().any(|(member, _)| member.id != id && member.peer_urls == [url.to_string()]) {
            true => Err(Error::URL_EXISTS),
            false => Ok(url),
        }
    }

    /// Adds a member, which stays expected until its process joins.
    pub async fn member_add(&self, request: MemberAddRequest) -> Result<MemberAddResponse, Error> {
        // 53 bits, so that JavaScript numbers represent the id exactly.
        let id = self.shared.draw_id().unsigned_abs() >> 10 | 1;
        let url = self.free_url(&request.peer_urls, id, &self.before_a_change().await?)?;
        let member = Member {
            id,
            peer_urls: vec![url.to_string()],
            is_learner: request.is_learner,
            ..Member::default()
        };
        self.write(Action::Expect(member.clone())).await?;
        let MemberListResponse { header, members } = self.after_a_change().await;
        Ok(MemberAddResponse { header, member: Some(member), members })
    }

    /// Removes a member.
    pub async fn member_remove(
        &self,
        MemberChangeRequest { id, .. }: MemberChangeRequest,
    ) -> Result<MemberListResponse, Error> {
        find(&self.before_a_change().await?, id)?;
        self.write(Action::Forget(id)).await?;
        // It may have joined just now.
        membership_result(self.node.remove_member(id).await, Error::TOO_FEW_MEMBERS)?;
        let mut answer = self.after_a_change().await;
        answer.members.retain(|member| member.id != id);
        Ok(answer)
    }

    /// Changes a member's peer URL.
    pub async fn member_update(&self, request: MemberChangeRequest) -> Result<MemberListResponse, Error> {
        let members = self.before_a_change().await?;
        let url = self.free_url(&request.peer_urls, request.id, &members)?;
        match find(&members, request.id)? {
            (member, false) => drop(
                self.write(Action::Expect(Member { peer_urls: vec![url.to_string()], ..member.clone() }))
                    .await?,
            ),
            (member, true) => {
                let change = MembershipChange::SetNodes([(member.id, BasicNode::new(url.address))].into());
                membership_result(self.node.change_members(change).await, Error::TOO_FEW_MEMBERS)?;
            }
        }
        Ok(self.after_a_change().await)
    }

    /// Promotes a learner that has caught up to a voter.
    pub async fn member_promote(
        &self,
        MemberChangeRequest { id, .. }: MemberChangeRequest,
    ) -> Result<MemberListResponse, Error> {
        match find(&self.before_a_change().await?, id)? {
            (Member { is_learner: false, .. }, _) => return Err(Error::NOT_A_LEARNER),
            (_, false) => return Err(Error::LEARNER_NOT_READY.because("it has not joined yet")),
            (_, true) => {}
        }
        let promoted = self.node.change_members(MembershipChange::AddVoters([id].into())).await;
        membership_result(promoted, Error::LEARNER_NOT_READY)?;
        Ok(self.after_a_change().await)
    }
}

fn find(members: &[Listed], id: u64) -> Result<&Listed, Error> {
    members.iter().find(|(member, _)| member.id == id).ok_or(Error::MEMBER_NOT_FOUND)
}
