//! Faults that take the replies to writes away, and keep their callers from asking again for a while. So writes stay in
//! doubt, in clients and in nodes that pass them on.

use std::net::IpAddr;

use futures::future::join_all;
use openraft_adapters::simulation::sleep;
use openraft_node::Group;

use crate::application::Application;
use crate::ask::ask_group;

use crate::faults::heal_lines;
use crate::meetings::Event;
use crate::scene::{SECOND, Scene};
use crate::service::until_calm;

pub(crate) fn addresses<A: Application>(scene: &Scene<A>, ids: impl IntoIterator<Item = u64>) -> Vec<IpAddr> {
    ids.into_iter().map(|id| scene.cluster.address(id).ip()).collect()
}

/// `from` loses its connections to `others`, and cannot make new ones.
pub(crate) fn disconnect<A: Application>(scene: &Scene<A>, from: IpAddr, others: &[IpAddr]) {
    for other in others {
        scene.lines().block_dials(from, *other);
        scene.lines().reset(from, *other);
    }
}

/// The same, while replies are on their way.
async fn take_replies<A: Application>(scene: &Scene<A>, from: IpAddr, others: &[IpAddr]) {
    others.iter().for_each(|other| scene.lines().slow_down(from, *other, scene.millis(100, 400)));
    sleep(scene.millis(1_000, 3_000)).await;
    disconnect(scene, from, others);
}

/// The clients lose their replies. If a state keeps only a few sessions, all of theirs end before they can ask again.
pub(crate) async fn cut_off_clients<A: Application>(scene: &Scene<A>, number: u64) {
    scene.tell(format_args!("{number}: the clients will lose their connections"));
    take_replies(scene, scene.cluster.address_of_clients(), &addresses(scene, scene.members())).await;
    let end_sessions = async |group| {
        let id = scene.pick(scene.members().into_iter().filter(|id| scene.replica(*id, group).is_some()))?;
        let open = async |replica: Group<A>| replica.open_session().await;
        let sessions = 0..scene.settings.conditions.client_sessions?;
        let opened = join_all(sessions.map(|_| ask_group(&scene.cluster, (id, group), open))).await;
        opened.iter().all(Result::is_ok).then(|| scene.count(Event::EndOfSessions, group))
    };
    join_all(scene.groups().into_iter().take(10).map(end_sessions)).await;
    sleep(scene.millis(0, 1_000)).await;
    heal_lines(scene);
}

/// Among other faults, chance seldom gives [`cut_off_gateway`] a node that lacks a group, and lines that stay broken until
/// the clients give up. So this follows when the faults have ended, in a cluster with a plan.
pub(crate) async fn cut_off_gateway_without_replica(scene: &Scene) {
    until_calm(scene).await;
    let lacks_a_group = |id: &u64| scene.groups().iter().any(|group| scene.replica(*id, *group).is_none());
    if let Some(id) = scene.pick(scene.members().into_iter().filter(lacks_a_group)) {
        cut_off_gateway(scene, 0, id).await;
    }
}

/// The clients reach only node `id`, which passes their writes on, and then loses the replies.
pub(crate) async fn cut_off_gateway<A: Application>(scene: &Scene<A>, number: u64, id: u64) {
    scene.tell(format_args!("{number}: the clients reach only node {id}, which will lose its connections"));
    let others = addresses(scene, scene.members().into_iter().filter(|other| *other != id));
    disconnect(scene, scene.cluster.address_of_clients(), &others);
    let losing = async {
        let own = scene.cluster.address(id).ip();
        take_replies(scene, own, &others).await;
        // The end of any other fault heals all lines.
        for _ in 0..20 + scene.below(80) {
            sleep(SECOND / 10).await;
            others.iter().for_each(|other| scene.lines().block_dials(own, *other));
        }
    };
    let gateway = [id];
    tokio::select! {
        biased;
        () = losing => {}
        () = A::keep_writing(scene, &gateway) => {}
    }
    heal_lines(scene);
}
