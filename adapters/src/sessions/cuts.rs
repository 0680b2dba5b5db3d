//! The cuts in a state's history, which are stored among its sessions.
//!
//! Replicas of earlier releases must pass them on in snapshots and backups, but have no field for them. So
//! each cut is stored as a session that no release expires or changes: it sorts after all others, was last
//! used at the end of time, and has the highest possible sequence number.

use openraft_engine::{LeaderId, LogId};

use super::{ClientSessions, Session};
use crate::{HistoryCut, RaftTypeConfig};

/// How many cuts are kept. Beyond that, the two oldest are merged.
const MAX_CUTS: usize = 64;
/// A cut's key is its `resumed_at` plus this bit, which no log index has. The session's term holds its
/// `last_kept`.
const CUT: u64 = 1 << 63;
/// The upper half of the id of such a session. The lower half is its key.
const CLIENT: u128 = (u64::from_be_bytes(*b"hist-cut") as u128) << 64;

impl<C: RaftTypeConfig> ClientSessions<C> {
    /// The cuts that were [recorded](Self::note_cut), oldest first.
    pub fn cuts(&self) -> Vec<HistoryCut> {
        self.by_use
            .range(CUT..)
            .map(|(key, session)| HistoryCut::new(session.log_id.leader_id.term, key ^ CUT))
            .collect()
    }

    /// Records `cut`, made by the node `by`, so that it is stored wherever the sessions are.
    pub fn note_cut(&mut self, cut: HistoryCut, by: C::NodeId) {
        self.keep_cut(cut, by);
        if let all @ [first, second, ..] = &self.cuts()[..]
            && all.len() > MAX_CUTS
        {
            self.forget(CUT | first.resumed_at);
            self.keep_cut(HistoryCut::new(first.last_kept, second.resumed_at), by);
        }
    }

    fn keep_cut(&mut self, HistoryCut { last_kept, resumed_at }: HistoryCut, node_id: C::NodeId) {
        let key = CUT | resumed_at;
        self.insert(Session {
            client_id: CLIENT | u128::from(key),
            used_ms: u64::MAX,
            sequence: u64::MAX,
            log_id: LogId { leader_id: LeaderId { term: last_kept, node_id }, index: key },
            reply: None,
        });
    }
}

#[cfg(test)]
mod tests {
    use openraft_engine::ClusterVersion;

    use super::*;
    use crate::{ClientSession, Entry, EntryPayload, T};

    #[test]
    fn a_cut_outlasts_time_crowds_and_a_client_with_its_id_and_hinders_no_expiry() {
        let (mut sessions, cut) = (ClientSessions::<T>::new(), HistoryCut::new(5, 100));
        sessions.limits.sessions = 3;
        sessions.note_cut(cut, 1);
        let mut index = 100;
        let mut apply = |payload, client_id, sequence| {
            index += 1;
            let entry = Entry::new(LogId::new(100, 1, index), payload);
            sessions.apply(&entry.in_session(ClientSession { client_id, sequence }), |_| panic!("executed"));
            sessions.len()
        };
        assert_eq!([1, 2, 3].map(|client| apply(EntryPayload::Blank, client, 0)), [2, 3, 3]);
        for sequence in [1, u64::MAX] {
            apply(EntryPayload::Normal(Default::default()), CLIENT | u128::from(CUT | 100), sequence);
        }
        assert_eq!(apply(EntryPayload::Blank, ClientSession::TIME, u64::MAX), 1);
        let mut read = ClientSessions::<T>::new();
        read.read(ClusterVersion::SESSIONS, &mut &sessions.encode(ClusterVersion::SESSIONS)[..]).unwrap();
        assert_eq!(read.cuts(), [cut]);
    }

    #[test]
    fn too_many_cuts_take_no_more_room_and_no_lost_index_is_forgotten() {
        let mut sessions = ClientSessions::<T>::new();
        (0..100).for_each(|n| sessions.note_cut(HistoryCut::new(10 * n + 2, 10 * n + 10), 1));
        let cuts = sessions.cuts();
        assert_eq!((cuts.len(), sessions.by_client.len()), (MAX_CUTS, MAX_CUTS));
        assert!((0..100).all(|n| cuts.iter().any(|cut| cut.has_lost(10 * n + 5))));
    }
}
