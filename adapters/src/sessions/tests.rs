//! The answers to a client that repeats its writes, also after the table of sessions was restored.

use openraft_engine::LogId;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::*;

crate::declare_raft_types!(T: D = String, R = String);

const ADA: u128 = 1 << 100;
const BOB: u128 = 2;
const HOUR: u64 = 3_600_000;

/// A state machine that only counts what it executes, and replies with the number and the proposal.
#[derive(Clone)]
struct Machine {
    sessions: ClientSessions<T>,
    next: u64,
    executed: u64,
}

impl Machine {
    fn new(limits: Limits) -> Self {
        Self { sessions: ClientSessions { limits, ..ClientSessions::new() }, next: 0, executed: 0 }
    }

    fn apply(
        &mut self,
        payload: EntryPayload<T>,
        client_id: u128,
        sequence: u64,
    ) -> Option<Result<(u64, String), SessionError>> {
        let entry = Entry::new(LogId::new(1, 1, self.next), payload);
        let entry = entry.in_session(ClientSession { client_id, sequence });
        self.next += 1;
        let result = self.sessions.apply(&entry, |proposal| {
            self.executed += 1;
            format!("{} {proposal}", self.executed)
        });
        result.map(|result| result.map(|(log_id, reply)| (log_id.index, reply)))
    }

    fn open(&mut self, client: u128) {
        assert_eq!(self.apply(EntryPayload::Blank, client, 0), None);
    }

    fn pass(&mut self, ms: u64) {
        assert_eq!(self.apply(EntryPayload::Blank, ClientSession::TIME, ms), None);
    }

    fn write(&mut self, client: u128, sequence: u64, what: &str) -> Result<(u64, String), SessionError> {
        self.apply(EntryPayload::Normal(what.to_owned()), client, sequence).expect("a proposal has a result")
    }

    /// The machine after its state was stored in a snapshot and restored from it.
    fn restored(&self) -> Self {
        let encoded = self.sessions.encode(ClusterVersion::SESSIONS);
        let mut sessions = ClientSessions { limits: self.sessions.limits, ..ClientSessions::new() };
        let mut input = [&encoded[..], b"the state"].concat();
        let mut rest = &input[..];
        sessions.read(ClusterVersion::SESSIONS, &mut rest).unwrap();
        assert_eq!(rest, b"the state");
        input.truncate(encoded.len() / 2);
        assert!(sessions.clone().read(ClusterVersion::SESSIONS, &mut &input[..]).is_err());
        Self { sessions, ..*self }
    }

    /// Brings `rows` up to date, and returns the machine that a restart would make of them.
    fn restarted(&mut self, rows: &mut BTreeMap<u128, Vec<u8>>) -> Self {
        for (id, row) in self.sessions.take_rows() {
            match row {
                Some(row) => rows.insert(id, row),
                None => rows.remove(&id),
            };
        }
        assert!(self.sessions.take_rows().is_empty());
        let mut sessions = ClientSessions { limits: self.sessions.limits, ..ClientSessions::new() };
        sessions.read_rows(self.sessions.time_ms(), rows.values().map(Vec::as_slice)).unwrap();
        assert_eq!(sessions.encode(ClusterVersion::SESSIONS), self.sessions.encode(ClusterVersion::SESSIONS));
        Self { sessions, ..*self }
    }
}

const MANY: Limits = Limits { sessions: 100, reply_bytes: 1_000 };

#[test]
fn a_repeated_write_is_executed_once_and_gets_the_reply_of_the_first() {
    let mut machine = Machine::new(MANY);
    machine.open(ADA);
    assert_eq!(machine.write(ADA, 1, "a"), Ok((1, "1 a".to_owned())));
    assert_eq!(machine.write(ADA, 1, "a"), Ok((1, "1 a".to_owned())));
    // A number may be left out: the client gave that write up before it was sent.
    assert_eq!(machine.write(ADA, 3, "b"), Ok((3, "2 b".to_owned())));
    assert_eq!(machine.write(ADA, 2, "late"), Err(SessionError::Superseded));
    assert_eq!(machine.write(ADA, 0, "none"), Err(SessionError::Superseded));
    assert_eq!(machine.restored().write(ADA, 3, "b"), Ok((3, "2 b".to_owned())));
    assert_eq!(machine.executed, 2);
}

#[test]
fn a_write_in_a_session_that_is_not_known_is_never_executed() {
    let mut machine = Machine::new(MANY);
    assert_eq!(machine.write(ADA, 1, "a"), Err(SessionError::Expired));
    machine.open(ADA);
    machine.open(BOB);
    machine.write(ADA, 1, "a").unwrap();
    machine.pass(HOUR);
    machine.write(BOB, 1, "b").unwrap();
    machine.pass(1);
    assert_eq!(machine.write(ADA, 1, "a"), Err(SessionError::Expired));
    assert_eq!(machine.write(ADA, 2, "a"), Err(SessionError::Expired));
    assert_eq!(machine.write(BOB, 2, "b"), Ok((9, "3 b".to_owned())));
}

#[test]
fn opening_a_session_again_changes_nothing() {
    let mut machine = Machine::new(MANY);
    machine.open(ADA);
    machine.write(ADA, 1, "a").unwrap();
    machine.open(ADA);
    assert_eq!(machine.write(ADA, 1, "a"), Ok((1, "1 a".to_owned())));
}

#[test]
fn the_session_that_was_used_least_recently_makes_room_for_a_new_one() {
    let mut machine = Machine::new(Limits { sessions: 2, reply_bytes: 1_000 });
    machine.open(ADA);
    machine.open(BOB);
    machine.write(ADA, 1, "a").unwrap();
    machine.open(3);
    assert_eq!(machine.write(BOB, 1, "b"), Err(SessionError::Expired));
    assert_eq!(machine.write(ADA, 1, "a"), Ok((2, "1 a".to_owned())));
    assert_eq!(machine.sessions.len(), 2);
}

#[test]
fn a_reply_that_is_dropped_for_room_leaves_the_number_of_its_write() {
    let mut machine = Machine::new(Limits { sessions: 9, reply_bytes: 16 });
    machine.open(ADA);
    machine.open(BOB);
    machine.write(ADA, 1, "a long one").unwrap();
    machine.write(BOB, 1, "b").unwrap();
    assert_eq!(machine.write(ADA, 1, "a long one"), Err(SessionError::ReplyDropped));
    assert_eq!(machine.write(BOB, 1, "b"), Ok((3, "2 b".to_owned())));
    machine.write(BOB, 2, "longer than all the room that there is").unwrap();
    assert_eq!(
        machine.write(BOB, 2, "longer than all the room that there is"),
        Err(SessionError::ReplyDropped)
    );
    assert_eq!((machine.executed, machine.sessions.reply_bytes), (3, 0));
}

#[test]
fn an_earlier_version_of_the_cluster_stores_no_sessions() {
    let mut machine = Machine::new(MANY);
    machine.open(ADA);
    assert_eq!(machine.sessions.encode(ClusterVersion::STATED), b"");
    machine.sessions.read(ClusterVersion::STATED, &mut io::empty()).unwrap();
    assert!(machine.sessions.is_empty());
}

/// A node that was restored from a snapshot or from rows must answer like one that has applied all entries.
#[test]
fn a_restored_machine_continues_like_the_one_that_was_stored() {
    for seed in 0..200 {
        let mut rng = SmallRng::seed_from_u64(seed);
        let limits = Limits { sessions: rng.random_range(1..6), reply_bytes: rng.random_range(0..60) };
        let mut machine = Machine::new(limits);
        let (mut restored, mut on_disk, mut rows) = (machine.clone(), machine.clone(), BTreeMap::new());
        for _ in 0..200 {
            let (client, sequence) = (rng.random_range(1..8), rng.random_range(0..6));
            let (step, what) = (rng.random_range(0..10), "x".repeat(rng.random_range(0..20)));
            let act = |machine: &mut Machine| match step {
                0 => {
                    machine.pass(sequence * HOUR / 4);
                    None
                }
                1 | 2 => {
                    machine.open(client);
                    None
                }
                _ => Some(machine.write(client, sequence, &what)),
            };
            let expected = act(&mut machine);
            assert_eq!([act(&mut restored), act(&mut on_disk)], [expected.clone(), expected], "seed {seed}");
            if rng.random_bool(0.1) {
                restored = machine.restored();
            }
            if rng.random_bool(0.3) {
                on_disk = on_disk.restarted(&mut rows);
            }
            let kept = machine.sessions.by_use.values().filter_map(|session| session.reply.as_ref());
            assert_eq!(kept.map(Bytes::len).sum::<usize>(), machine.sessions.reply_bytes);
            assert!(machine.sessions.reply_bytes <= limits.reply_bytes);
            assert!(machine.sessions.len() <= limits.sessions);
            assert_eq!(machine.sessions.by_client.len(), machine.sessions.len());
        }
    }
}

#[test]
fn a_refusal_is_kept_like_a_reply_also_in_a_snapshot() {
    for refusal in [SessionError::Moved, SessionError::OtherSlot, SessionError::Skipped] {
        let entry = |index, payload, sequence| {
            Entry::<crate::T>::new(openraft_engine::LogId::new(1, 1, index), payload)
                .in_session(ClientSession { client_id: 7, sequence })
        };
        let write = |index, sequence| entry(index, EntryPayload::Normal(Bytes::new()), sequence);
        let (mut sessions, mut read) = (ClientSessions::new(), ClientSessions::new());
        sessions.apply(&entry(1, EntryPayload::Blank, 0), |_| ());
        let refused = sessions.apply_or_refuse(&write(2, 1), |_| Ok::<_, ()>(Err(refusal)));
        assert_eq!(refused, Ok(Some(Err(refusal))));
        read.read(ClusterVersion::SLOTS, &mut &sessions.encode(ClusterVersion::SLOTS)[..]).unwrap();
        assert_eq!(read.apply(&write(3, 1), |_| panic!("a late copy is executed")), Some(Err(refusal)));
        let (executed, _) = read.apply(&write(4, 2), |_| ()).unwrap().unwrap();
        // The session answers before the slot is checked.
        let repeated = read.apply_or_refuse(&write(5, 2), |_| Ok::<_, ()>(Err(refusal)));
        assert_eq!(repeated, Ok(Some(Ok((executed, ())))));
    }
}
