//! Where single requests go, and what the client makes of their answers.

use super::*;
use crate::{Consistency, ListedRow, Listing, Page};

fn planned_cluster() -> Rig {
    let setup = Setup { has_plan: true, has_sessions: true, requires_sessions: false };
    Rig::new(0, setup, &ADDRESSES, &Situations::default())
}

impl Rig {
    fn answer_next_read(&self, value: &impl Serialize) {
        self.nodes.lock().read_responses.push_back(success(value));
    }

    fn owner_of(&self, slot: u16) -> u64 {
        self.nodes.lock().groups.owners()[&slot]
    }

    /// Without the slot, a node could not tell the client that it has moved.
    fn assert_last_request_named(&self, slot: u16) {
        let uri = self.nodes.lock().last_uri.clone();
        assert_eq!(parameter(&uri, "group"), Some(self.owner_of(slot)), "{uri}");
        assert_eq!(parameter(&uri, "slot"), Some(slot.into()), "{uri}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_for_a_key_reads_from_the_owner_of_its_slot() {
    let rig = planned_cluster();
    for key in KEYS {
        rig.answer_next_read(&());
        rig.client.key(key).read((), Consistency::Linearizable).await.unwrap();
        rig.assert_last_request_named(slot_of(key.as_bytes()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_names_the_slot_of_its_key() {
    let rig = planned_cluster();
    for slot in slots() {
        rig.call(Call::patient(slot, &[])).await;
        rig.assert_last_request_named(slot);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_to_a_named_group_says_that_its_key_has_moved() {
    let rig = planned_cluster();
    let slot = slots()[0];
    let other_group = rig.owner_of(slot) % 3 + 1;
    let command = rig.nodes.lock().groups.begin(Call::patient(slot, &[]));
    let result = rig.client.group(other_group).write((KEYS[0].to_owned(), command)).await;
    assert!(matches!(result, Err(WriteError::Moved { .. })), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn a_listing_returns_the_page_that_the_node_has_sent() {
    let rig = planned_cluster();
    let row = ListedRow { routing_key: b"apple".to_vec(), key: b"pip".to_vec(), value: vec![7] };
    let page = Page { rows: vec![row], next: Some(Listing::of("objects")) };
    rig.answer_next_read(&page);
    assert_eq!(rig.client.list(&Listing::of("objects")).await.unwrap(), page);
}

#[tokio::test(start_paused = true)]
async fn a_wait_continues_until_a_node_has_applied_a_later_entry() {
    let rig = planned_cluster();
    for applied in [6_u64, 7, 9] {
        rig.answer_next_read(&applied);
    }
    assert_eq!(rig.client.group(0).applied_beyond(7).await.unwrap(), 9);
}
