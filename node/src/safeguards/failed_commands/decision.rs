//! What a group has decided about a failed command, and how its log and its state record that.
//!
//! The decision is an entry that follows the command. It writes a row in the group's own plan table, unless that row
//! exists, so the first decision in the log counts. A replica that skips the command writes a second row, the *evidence*,
//! as part of the command's entry. So a replica that reaches a decision to skip without that evidence has run the command.
//!
//! These rows need cluster version 13, and so would any change of their types.

use std::collections::BTreeSet;

use openraft_adapters::{PlanEdit, PlanTable, codec};
use openraft_engine::LogId;
use serde::{Deserialize, Serialize};

/// The kind of the row with a [`Decision`]. Its number is the index of the command.
const DECISION: u8 = 12;
/// The kind of the row with the [`Skip`] that a state has carried out, numbered in the same way.
const EVIDENCE: u8 = 13;

/// How much of a command fails, and is therefore skipped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Extent {
    Command,
    /// Only these writes of a bundle, numbered from 0.
    Writes(BTreeSet<u32>),
}

impl Extent {
    /// The smallest extent that covers both. Voters that run different builds may fail on different writes.
    pub(crate) fn union(self, other: Self) -> Self {
        match (self, other) {
            (Self::Writes(these), Self::Writes(those)) => Self::Writes(&these | &those),
            _ => Self::Command,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Skip {
    pub(crate) log_id: LogId<u64>,
    pub(crate) extent: Extent,
}

impl Skip {
    /// The change of the plan table with which a state proves that it has carried out this skip.
    pub(crate) fn evidence(&self) -> Vec<u8> {
        let edit = PlanTable::default().edit((EVIDENCE, self.log_id.index), Some(codec::encode_value(self)));
        PlanEdit::encode(&[edit])
    }

    pub(crate) fn is_proven_by(&self, table: &PlanTable) -> bool {
        let evidence = table.get((EVIDENCE, self.log_id.index));
        evidence.is_some_and(|row| *row.value == *codec::encode_value(self))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Decision {
    /// Every voter has failed on the command, and none will run it.
    Skip(Skip),
    /// A voter has run the command in this entry, so no replica may skip it.
    Run(LogId<u64>),
}

impl Decision {
    /// The entry of the command.
    pub(crate) fn log_id(&self) -> LogId<u64> {
        match self {
            Self::Skip(skip) => skip.log_id,
            Self::Run(log_id) => *log_id,
        }
    }

    /// The edit that records this decision, unless there is an earlier one.
    pub(crate) fn edit(&self) -> PlanEdit {
        PlanTable::default().edit((DECISION, self.log_id().index), Some(codec::encode_value(self)))
    }

    /// The decision that an entry with this `change` of the plan proposes, if any.
    pub(crate) fn in_change(change: &[u8]) -> Option<Self> {
        let mut table = PlanTable::default();
        table.apply(0, change);
        let row = table.rows().iter().find(|row| row.key.0 == DECISION)?;
        codec::decode_value(&row.value).ok()
    }
}

/// The indexes of the commands that the state with this `table` has skipped.
pub(crate) fn skipped_indexes(table: &PlanTable) -> BTreeSet<u64> {
    table.rows().iter().filter(|row| row.key.0 == EVIDENCE).map(|row| row.key.1).collect()
}

/// The skip that the entry at `index` has just recorded in `table`, if the state has run that command instead.
pub(crate) fn unheeded_skip(table: &PlanTable, index: u64) -> Option<Skip> {
    let first = table.rows().partition_point(|row| row.key.0 < DECISION);
    let mut decisions = table.rows()[first..].iter().take_while(|row| row.key.0 == DECISION);
    let row = decisions.find(|row| row.generation == index)?;
    match codec::decode_value(&row.value).ok()? {
        Decision::Skip(skip) if !skip.is_proven_by(table) => Some(skip),
        Decision::Skip(_) | Decision::Run(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skip(extent: Extent) -> Skip {
        Skip { log_id: LogId::new(2, 1, 7), extent }
    }

    fn change_of(decision: &Decision) -> Vec<u8> {
        PlanEdit::encode(&[decision.edit()])
    }

    #[test]
    fn a_state_heeds_a_skip_only_if_it_has_left_out_the_same_writes() {
        let decided = skip(Extent::Writes([1].into()));
        let table = [(None, false), (Some(skip(Extent::Command)), false), (Some(decided.clone()), true)];
        for (carried_out, heeds) in table {
            let mut table = PlanTable::default();
            if let Some(carried_out) = &carried_out {
                table.apply(7, &carried_out.evidence());
            }
            table.apply(9, &change_of(&Decision::Skip(decided.clone())));
            assert_eq!(unheeded_skip(&table, 9).is_none(), heeds, "{carried_out:?}");
        }
    }

    #[test]
    fn only_the_first_decision_counts() {
        let skip = skip(Extent::Command);
        let mut table = PlanTable::default();
        table.apply(8, &change_of(&Decision::Run(skip.log_id)));
        table.apply(9, &change_of(&Decision::Skip(skip)));
        assert_eq!(unheeded_skip(&table, 8), None);
        assert_eq!(unheeded_skip(&table, 9), None);
    }

    #[test]
    fn the_stored_forms_never_change() {
        let bundle = Decision::Skip(skip(Extent::Writes([1, 3].into())));
        assert_eq!(change_of(&bundle), [1, 1, 12, 7, 0, 12, 7, 1, 8, 0, 2, 1, 7, 1, 2, 1, 3]);
        assert_eq!(Decision::in_change(&change_of(&bundle)), Some(bundle));
        assert_eq!(codec::encode_value(&Decision::Run(LogId::new(2, 1, 7))), [1, 2, 1, 7]);
        assert_eq!(skip(Extent::Command).evidence(), [1, 1, 13, 7, 0, 13, 7, 1, 4, 2, 1, 7, 0]);
        assert_eq!(Decision::in_change(&skip(Extent::Command).evidence()), None);
    }
}
