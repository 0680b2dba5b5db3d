use std::collections::BTreeSet;

use openraft_node::NodeStatus;
use openraft_node::adapters::LEAST_TERM_AFTER_CUT;
use openraft_node::api::MEMBER_NAMES;
use serde_json::json;

use super::facts::{Facts, Member};
use super::table::{Conflict, Outcome, RULES};
use crate::program::member_id;
use crate::program::options::DEFAULT_TOKEN;
use crate::program::origin::Origin;

/// A member in a test case. All members are called "name" and have the same address, unless a case changes that.
struct Side {
    status: NodeStatus,
    name: &'static str,
    origin: Option<Origin>,
    has_served: bool,
}

/// The leader of a cluster of three that release 0.4.0 imported at `time`, which is also the cluster's id.
fn import(time: u64) -> Side {
    let member = json!({"id": 1, "address": "", "voter": true, "store_id": ""});
    let status = NodeStatus {
        id: 1,
        term: LEAST_TERM_AFTER_CUT + time,
        leader: Some(1),
        members: vec![serde_json::from_value(member).unwrap(); 3],
        cluster: DEFAULT_TOKEN.to_owned(),
        cluster_id: Some(time.to_string()),
        ..NodeStatus::default()
    };
    Side { status, name: "name", origin: None, has_served: false }
}

/// The same with an ordinary term: either a member that was added, or an import by release 0.3.0.
fn in_term(term: u64) -> Side {
    import(term).with(|status| status.term = term)
}

impl Side {
    fn with(mut self, change: impl FnOnce(&mut NodeStatus)) -> Self {
        change(&mut self.status);
        self
    }

    fn alone(self) -> Self {
        self.with(|status| status.members.truncate(1))
    }

    fn leaderless(self) -> Self {
        self.with(|status| status.leader = None)
    }

    fn other_token(self) -> Self {
        self.with(|status| status.cluster = "other".to_owned())
    }

    /// The other cluster has no member at its address.
    fn unlisted(self) -> Self {
        self.with(|status| status.address = "new".to_owned())
    }

    fn founder(self) -> Self {
        self.with(|status| status.id = member_id("name", &status.cluster))
    }

    fn beside_founder(self) -> Self {
        self.with(|status| {
            let id = member_id("founder", &status.cluster);
            status.members[1].id = id;
            status.details.insert(MEMBER_NAMES.to_owned(), json!({id.to_string(): "founder"}));
        })
    }

    fn replacing(self, old: &str) -> Self {
        self.with(|status| drop(status.details.insert("replaces".to_owned(), json!([old]))))
    }

    fn bootstrapped(self) -> Self {
        Self { origin: Some(Origin::Bootstrapped), ..self }
    }

    fn recorded(self) -> Self {
        Self { origin: Some(Origin::Imported), ..self }
    }

    fn taken_over(self) -> Self {
        Self { origin: Some(Origin::TakenOver), ..self }
    }

    fn served(self) -> Self {
        Self { has_served: true, ..self }
    }

    fn renamed(self) -> Self {
        Self { name: "newcomer", ..self }
    }
}

#[test]
fn each_rule_decides_its_cases() {
    let serve = Outcome::Serve;
    let report = Outcome::Report;
    let lone = Outcome::Refuse(Conflict::OfLoneMember);
    let older = Outcome::Refuse(Conflict::Older);
    let newer = Outcome::Refuse(Conflict::Newer { takes_over: false });
    let takes_over = Outcome::Refuse(Conflict::Newer { takes_over: true });
    let without_state = || in_term(0).leaderless().with(|status| status.members.clear());
    let cases = [
        (
            "peer without Raft state",
            vec![
                (in_term(1).bootstrapped(), without_state(), serve),
                (import(5).alone().served(), without_state(), serve),
            ],
        ),
        (
            "leftover of the cluster that this import succeeds",
            vec![
                (import(5), import(2).leaderless(), serve),
                (import(5).alone(), import(2).leaderless(), serve),
                (import(5).alone(), import(2).with(|status| status.leader = Some(2)), serve),
                (import(5).recorded().founder(), in_term(2).bootstrapped().leaderless(), serve),
            ],
        ),
        (
            "both bootstrapped, and the flags name the peer",
            vec![
                (in_term(1).founder(), in_term(7).beside_founder(), serve),
                (in_term(1).bootstrapped(), in_term(7).bootstrapped(), serve),
                (in_term(1).bootstrapped().alone(), in_term(7).bootstrapped().alone(), lone),
            ],
        ),
        (
            "both bootstrapped",
            vec![
                (in_term(1).founder().unlisted(), in_term(7).other_token().beside_founder(), serve),
                (in_term(1).beside_founder().unlisted(), in_term(7).other_token().beside_founder(), serve),
                (in_term(7).founder(), in_term(1).beside_founder().renamed(), serve),
                (in_term(1).bootstrapped().alone(), in_term(7).bootstrapped().renamed(), serve),
            ],
        ),
        (
            "restored or recovered",
            vec![
                (import(5), import(9).alone().replacing("5"), report),
                (import(5).alone().replacing("2").served(), import(2), report),
                (import(5).alone().replacing("2"), import(2).leaderless(), lone),
            ],
        ),
        (
            "later takeover",
            vec![
                (import(5), import(9).alone().taken_over(), report),
                (in_term(1).bootstrapped(), import(9).alone().taken_over(), report),
                (import(5).alone(), import(9).alone().taken_over(), lone),
                (import(5).alone().served(), import(9).alone().taken_over(), report),
                (in_term(1).alone().bootstrapped().served(), import(9).alone().taken_over(), lone),
            ],
        ),
        (
            "bootstrapped stranger",
            vec![
                (import(5).recorded().unlisted(), in_term(7).bootstrapped(), serve),
                (in_term(1).unlisted(), in_term(7).bootstrapped(), serve),
                (import(5).alone().unlisted(), in_term(7).bootstrapped(), lone),
            ],
        ),
        ("bootstrapped predecessor", vec![(import(5).recorded(), in_term(7).bootstrapped(), older)]),
        (
            "unrecorded stranger with founders and another token",
            vec![(import(5).founder().unlisted(), in_term(7).other_token().beside_founder(), serve)],
        ),
        (
            "peer with the id of its flags",
            vec![
                (import(5), import(9).alone().founder(), serve),
                (import(5).recorded(), in_term(1).alone().founder().bootstrapped(), serve),
            ],
        ),
        (
            "earlier import",
            vec![
                (import(5), import(2), older),
                (import(5).unlisted(), import(2).alone(), older),
                (import(5).unlisted(), in_term(7).other_token(), older),
                (import(5).unlisted(), in_term(7).other_token().beside_founder(), older),
                (import(5).alone(), import(2), lone),
                (import(5).alone(), without_state(), lone),
                (import(5).alone().served(), import(2), report),
                (import(5).alone(), import(2).alone().leaderless(), lone),
                (import(5).alone().other_token(), import(2).leaderless(), lone),
                (import(5).alone().unlisted(), import(2).leaderless(), lone),
                (import(5).alone().founder(), import(2).leaderless(), lone),
            ],
        ),
        (
            "later import that has no leader or is not a successor",
            vec![
                (import(5), import(9).leaderless(), newer),
                (import(5), import(9).alone().other_token(), newer),
                (in_term(1), in_term(7), newer),
                (in_term(1).unlisted(), in_term(7).other_token(), newer),
                (in_term(1).founder().unlisted(), in_term(7).other_token(), newer),
            ],
        ),
        (
            "later import beside a bootstrapped cluster",
            vec![
                (in_term(1).founder(), import(9).alone().recorded(), takes_over),
                (in_term(1).alone().founder(), import(9).alone(), newer),
                (in_term(1).alone().bootstrapped(), import(9).alone(), newer),
            ],
        ),
        (
            "later import",
            vec![
                (import(5), import(9).alone(), takes_over),
                (import(5).other_token(), import(9).alone(), takes_over),
                (import(5).alone(), import(9).alone(), takes_over),
                (in_term(1).alone(), import(9).alone(), takes_over),
                (import(5), import(9).alone().founder().recorded(), takes_over),
            ],
        ),
    ];
    let tested: BTreeSet<_> = cases.iter().map(|(rule, _)| *rule).collect();
    assert_eq!(tested, RULES.iter().map(|rule| rule.name).collect());
    for (rule, cases) in cases {
        for (case, (own, other, outcome)) in cases.into_iter().enumerate() {
            let [own, other] = [&own, &other].map(|side| {
                let mut member = Member::of(&side.status, Some(side.name), side.origin);
                member.has_served = side.has_served;
                member
            });
            assert_eq!(Outcome::of(&Facts::of(&own, &other, Some("name"))), (rule, outcome), "case {case}");
        }
    }
}
