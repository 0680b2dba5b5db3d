//! Selects the operations that a request executes. All are selected and checked before any changes the state.

use openraft_node::StateError;

use super::versions::Keyspace;
use super::{Fault, Head};
use crate::api::{
    Compare, CompareTarget, DeleteRangeRequest, Error, KeyValue, Op, PutRequest, RangeRequest, Relation,
    RequestOp, ResponseHeader, ResponseOp, Span, TxnResponse,
};

pub(super) enum Step<'a> {
    Single(Single<'a>),
    Txn { succeeded: bool, steps: Vec<Step<'a>> },
}

#[derive(Clone, Copy)]
pub(super) enum Single<'a> {
    Range(&'a RangeRequest),
    Put(&'a PutRequest),
    Delete(&'a DeleteRangeRequest),
}

impl<'a> Step<'a> {
    /// Its reads, puts and deletions, in execution order.
    pub(super) fn singles(&self) -> Vec<Single<'a>> {
        match self {
            Self::Single(single) => vec![*single],
            Self::Txn { steps, .. } => steps.iter().flat_map(Self::singles).collect(),
        }
    }

    /// Every replica must check the reads, even if it builds no answer, because an invalid read cancels the
    /// writes.
    pub(super) fn check_reads(&self, head: &Head) -> Result<(), Error> {
        for single in self.singles() {
            if let Single::Range(range) = single {
                self.check_read(range, head)?;
            }
        }
        Ok(())
    }

    /// Checks one of its reads.
    pub(super) fn check_read(&self, range: &RangeRequest, head: &Head) -> Result<(), Error> {
        // A negative revision means the current one, except in a transaction.
        let min_revision = if matches!(self, Self::Txn { .. }) { i64::MIN } else { 1 };
        if range.revision > head.revision {
            return Err(Error::FUTURE_REVISION);
        }
        if range.revision != 0 && (min_revision..head.compacted).contains(&range.revision) {
            return Err(Error::COMPACTED);
        }
        Ok(())
    }

    /// Calls `perform` for each read, put and deletion, and assembles their answers. The header of a transaction
    /// is left empty.
    pub(super) fn run(
        &self,
        perform: &mut dyn FnMut(Single<'a>) -> Result<ResponseOp, StateError>,
    ) -> Result<ResponseOp, StateError> {
        match self {
            Self::Single(single) => perform(*single),
            Self::Txn { succeeded, steps } => {
                let responses = steps.iter().map(|step| step.run(perform)).collect::<Result<_, _>>()?;
                Ok(TxnResponse { header: ResponseHeader::at(0), succeeded: *succeeded, responses }.into())
            }
        }
    }
}

/// Sets the revision in the header of the outermost transaction.
pub(super) fn with_revision(mut response: ResponseOp, revision: i64) -> ResponseOp {
    if let Some(txn) = &mut response.response_txn {
        txn.header = ResponseHeader::at(revision);
    }
    response
}

impl Keyspace<'_> {
    pub(super) fn plan<'a>(self, request: &'a RequestOp, revision: i64) -> Result<Step<'a>, Fault> {
        Ok(Step::Single(match request.op().ok_or(Error::KEY_NOT_FOUND)? {
            Op::Range(range) => Single::Range(range),
            Op::Put(put) => Single::Put(put),
            Op::Delete(delete) => Single::Delete(delete),
            Op::Txn(txn) => {
                let mut succeeded = true;
                for condition in &txn.compare {
                    succeeded = succeeded && self.holds(condition, revision)?;
                }
                let branch = if succeeded { &txn.success } else { &txn.failure };
                let steps =
                    branch.iter().map(|inner| self.plan(inner, revision)).collect::<Result<_, _>>()?;
                return Ok(Step::Txn { succeeded, steps });
            }
        }))
    }

    /// A range without keys compares as zeros, but has no value.
    fn holds(self, condition: &Compare, revision: i64) -> Result<bool, StateError> {
        let compares_values = condition.target() == CompareTarget::Value;
        let mut holds = None;
        self.scan(&Span::new(&condition.key, &condition.range_end), revision, &mut |_, found| {
            let kv =
                if compares_values { self.load(&found)? } else { found.without_value(Default::default()) };
            let holds_for_key = holds_for(condition, &kv);
            holds = Some(holds_for_key);
            Ok(holds_for_key)
        })?;
        Ok(holds.unwrap_or_else(|| !compares_values && holds_for(condition, &KeyValue::default())))
    }
}

/// As in etcd, an unknown target compares as equal, and an unknown relation is true.
fn holds_for(condition: &Compare, kv: &KeyValue) -> bool {
    let order = match CompareTarget::try_from(condition.target) {
        Ok(CompareTarget::Version) => kv.version.cmp(&condition.version()),
        Ok(CompareTarget::Create) => kv.create_revision.cmp(&condition.create_revision()),
        Ok(CompareTarget::Mod) => kv.mod_revision.cmp(&condition.mod_revision()),
        Ok(CompareTarget::Value) => kv.value[..].cmp(condition.value()),
        Ok(CompareTarget::Lease) => kv.lease.cmp(&condition.lease()),
        Err(_) => std::cmp::Ordering::Equal,
    };
    match Relation::try_from(condition.result) {
        Ok(Relation::Equal) => order.is_eq(),
        Ok(Relation::Greater) => order.is_gt(),
        Ok(Relation::Less) => order.is_lt(),
        Ok(Relation::NotEqual) => order.is_ne(),
        Err(_) => true,
    }
}
