//! Gets an order to the leader, whichever node that is, and repeats it while that is safe.

use std::time::Duration;

use openraft_client::WriteError;
use openraft_client::shared::attempts::Attempts;
use openraft_client::shared::values;
use serde::de::DeserializeOwned;

use super::message::{Address, ORDER_OVERHEAD_BYTES, Order, Outcome};
use crate::http::deadline;
use crate::members::misfit;
use crate::order::carry_out::carry_out;
use crate::parts::NodeTypeConfig;
use crate::raft_node::RaftNode;

/// The pause before the next attempt to reach the leader.
pub(crate) const PAUSE: Duration = Duration::from_millis(20);

impl<C: NodeTypeConfig> RaftNode<C> {
    /// Lets the leader carry out an order, and returns its answer.
    pub(crate) async fn order<T: DeserializeOwned>(&self, order: Order<C::D>) -> Result<T, WriteError> {
        let encoded = postcard::to_stdvec(&order)
            .map_err(|error| WriteError::Refused { reason: format!("it does not encode: {error}") })?;
        self.check(&order, &encoded)?;
        let limit = deadline::time_for(self.host().config.write_timeout_ms);
        let decided = self.repeat(order, &encoded, limit).await?;
        values::decode(&decided)
            .map_err(|cause| WriteError::OutcomeUnknown { reason: values::foreign_reply::<C::R>(&cause) })
    }

    /// Repeats an order until it is carried out, is refused, may not be repeated, or its time is over. Returns the answer.
    async fn repeat(
        &self,
        order: Order<C::D>,
        encoded: &[u8],
        limit: Duration,
    ) -> Result<Vec<u8>, WriteError> {
        let repeatable = order.is_repeatable();
        let mut order = Some(order);
        let env = &self.host().env;
        let (end, mut attempts) = (env.now() + limit, Attempts::new(limit));
        let mut left = limit;
        loop {
            let error = match self.try_order(&mut order, encoded, left).await.and_then(Outcome::into_result) {
                Ok(answer) => return Ok(answer),
                Err(WriteError::OutcomeUnknown { reason }) if !repeatable => {
                    WriteError::OutcomeUnknown { reason: self.with_the_missing(reason) }
                }
                Err(error) => error,
            };
            attempts.failed(error, repeatable)?;
            env.sleep(PAUSE.min(end.since(env.now()))).await;
            left = end.since(env.now());
            attempts.check_time(left)?;
        }
    }

    /// Refuses a write that no leader could accept. It may be too large. Or it cannot be decoded again, and such a
    /// proposal must never get into a log.
    fn check(&self, order: &Order<C::D>, encoded: &[u8]) -> Result<(), WriteError> {
        let (Order::Write(_) | Order::WriteInSession(..)) = order else { return Ok(()) };
        let (size, limit) = (encoded.len() as u64, self.host().config.max_proposal_bytes);
        if size > limit.saturating_add(ORDER_OVERHEAD_BYTES as u64) {
            let too_large = openraft_core::WriteError::<C>::TooLarge { size, limit };
            return Err(WriteError::Refused { reason: too_large.to_string() });
        }
        match values::decode::<Order<C::D>>(encoded) {
            Ok(_) => Ok(()),
            Err(cause) => Err(WriteError::Refused { reason: values::unreadable::<C::D>(&cause) }),
        }
    }

    /// Makes one attempt. If this node leads, it carries out the order itself, otherwise it sends it to the leader. The
    /// first attempt on this node takes `order`; later ones decode it again from `encoded`.
    async fn try_order(
        &self,
        order: &mut Option<Order<C::D>>,
        encoded: &[u8],
        within: Duration,
    ) -> Result<Outcome, WriteError> {
        let (me, leader, address, fatal) = {
            let metrics = self.raft().metrics();
            let metrics = metrics.borrow();
            let nodes = metrics.membership.membership.nodes();
            let address = metrics.current_leader.and_then(|id| Some(nodes.get(&id)?.node.addr.clone()));
            (metrics.id, metrics.current_leader, address, metrics.fatal.clone())
        };
        if let Some(fatal) = fatal {
            return Err(WriteError::Stopped(self.host().why_stopped(fatal)));
        }
        if let Some(reason) = self.why_no_member() {
            return Err(WriteError::NoMember { reason });
        }
        if leader == Some(me) {
            if let Some(reason) = misfit::of_a_twin(&self.raft().metrics().borrow()) {
                return Err(WriteError::NoMember { reason });
            }
            let order = match order.take() {
                Some(order) => order,
                None => values::decode(encoded)
                    .map_err(|cause| WriteError::Refused { reason: values::unreadable::<C::D>(&cause) })?,
            };
            return Ok(carry_out(self.raft(), self.host(), order, within).await);
        }
        let (Some(to), Some(target), Some(cluster_id)) = (leader, address, self.replica.cluster_id()) else {
            return Ok(Outcome::NotTaken(self.why_no_leader()));
        };
        let within_ms = u64::try_from(within.as_millis()).unwrap_or(u64::MAX);
        let address = Address { to, cluster_id, within_ms };
        Ok(self.host().forwarder.send(&target, self.replica.group(), address, encoded).await)
    }
}
