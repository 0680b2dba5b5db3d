//! A program that depends only on this package can name the types to which its calls lead. The test is that
//! this compiles.

use openraft_node::compiled_once::Sum;
use openraft_node::{
    BasicNode, ChangeMembershipError, ChangePrecondition, ClusterId, Env, FollowerMetrics, ForwardToLeader,
    HttpOptions, InitializeError, InvalidConfig, LeadershipChange, LeadershipGuard, LogId, MembershipChange,
    Misfit, NewNode, NodeBuilder, NodeTypes, OfApp, Raft, RaftMetrics, RaftNode, ReadIndexError, ReadPolicy,
    ReplicationConfig, Reservation, ServerLimits, ServerState, SnapshotFailure, SnapshotLimits,
    SnapshotTransfers, StartError, StateHashMismatch, StepDown, StorageError, StoreId, TimeCounts, Traffic,
    TransferError, Trigger, Wait, WaitError, WriteError, WriteLimit, WriteReply, WriteTimes, adapters,
    engine, multi, raft_core,
};

type T = NodeTypes<Sum>;

#[test]
fn the_types_of_a_builder_have_names() {
    let _ = |builder: NodeBuilder<T, OfApp<Sum>>, env: Env| {
        builder
            .config(|config| {
                let _: (&ReplicationConfig, Result<(), InvalidConfig>) =
                    (&config.replication, config.validate());
            })
            .http(|_: &mut HttpOptions, _: &mut ServerLimits| {})
            .snapshot_transfers(|_: &mut SnapshotLimits| {})
            .env(env)
    };
    let _: fn(InvalidConfig) -> StartError = StartError::Config;
}

#[test]
fn the_types_of_a_node_have_names() {
    let _ = async |node: RaftNode<T>, identity: adapters::Identity<u64>| {
        let _: Result<WriteReply<T>, WriteError> = node.write(1).await;
        let _: (&Traffic<u64>, &SnapshotTransfers) = (node.traffic(), node.snapshot_transfers());
        let _: Option<multi::MultiRaft<T>> = node.groups();
        let _: Option<ClusterId> = identity.cluster_id;
        let replica: engine::Replica<u64> = node.replica();
        let store_id: StoreId = replica.store_id;
        let new = NewNode { store_id, node: BasicNode::new("host:1"), promote: true };
        node.change_members(MembershipChange::AddLearners(maplit::btreemap! { 2 => new })).await
    };
}

#[test]
fn the_types_of_raft_have_names() {
    let _ =
        async |raft: Raft<T>, change: MembershipChange<u64, BasicNode>, only_if: ChangePrecondition<u64>| {
            let _: Result<LogId<u64>, ReadIndexError<T>> = raft.ensure_linearizable(ReadPolicy::Lease).await;
            let _: Result<LogId<u64>, ChangeMembershipError<T>> =
                raft.change_membership_if(change, vec![only_if]).await;
            let _: Result<(), TransferError<T>> = raft.transfer_leader(None).await;
            let _: Result<(), InitializeError<T>> = raft.initialize(Default::default()).await;
            let _: Result<Option<adapters::Snapshot<T>>, StorageError> = raft.current_snapshot().await;
            let _: Result<Reservation, raft_core::WriteError<T>> = raft.reserve(1);
            let _: LeadershipGuard<T> = raft.on_leadership_change(|_: LeadershipChange<T>| {});
            let _: (Trigger<'_, T>, Option<SnapshotFailure>) = (raft.trigger(), raft.snapshot_failure());
            let (times, wait): (WriteTimes, Wait<T>) = (raft.write_times(), raft.wait(None));
            let _: TimeCounts = times.commit;
            let _: Result<RaftMetrics<T>, WaitError<T>> = wait.leader().await;
        };
    let _ = |metrics: RaftMetrics<T>| {
        let _: (ServerState, Option<StepDown>, Option<Misfit>) =
            (metrics.state, metrics.stepped_down, metrics.misfit);
        let _: Option<&FollowerMetrics<T>> = metrics.followers.get(&2);
        let _: Option<StateHashMismatch<T>> = metrics.state_hash_mismatch;
    };
    let _: fn(ForwardToLeader<T>) -> raft_core::WriteError<T> = raft_core::WriteError::NotLeader;
    let _ = |by: WriteLimit| raft_core::WriteError::<T>::Overloaded { by, held: 1, limit: 1 };
}
