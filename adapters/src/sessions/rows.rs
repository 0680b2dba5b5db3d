//! The sessions as rows of a database, so that a transaction writes only those that have changed.

use std::io;

use super::{ClientSessions, Stored};
use crate::{PlanKey, PlanTable, RaftTypeConfig, codec};

impl<C: RaftTypeConfig> ClientSessions<C> {
    /// How much time leaders have counted, in milliseconds. Store it with the [rows](Self::take_rows).
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The rows that have changed since the last call or [`read_rows`](Self::read_rows), or all rows if there
    /// was neither. Each has its session's id, and its bytes or `None` if it must be deleted. Store them in
    /// the same transaction as the effects of the entries.
    pub fn take_rows(&mut self) -> Vec<(u128, Option<Vec<u8>>)> {
        let changed = self.changed.replace(Default::default());
        let changed = changed.unwrap_or_else(|| self.by_client.keys().copied().collect());
        changed.into_iter().map(|id| (id, self.encode_row(id))).collect()
    }

    fn encode_row(&self, client_id: u128) -> Option<Vec<u8>> {
        let key = self.by_client.get(&client_id)?;
        Some(codec::encode_value(&self.by_use[key]))
    }

    /// Replaces the sessions by those in `rows`, which may come in any order.
    ///
    /// # Errors
    /// If a row is not a valid session. The current sessions are then kept.
    pub fn read_rows<'a>(
        &mut self,
        time_ms: u64,
        rows: impl IntoIterator<Item = &'a [u8]>,
    ) -> io::Result<()> {
        let sessions = rows.into_iter().map(codec::decode_value).collect::<Result<_, _>>();
        let sessions = sessions
            .map_err(|cause| io::Error::other(format!("a client session cannot be decoded: {cause}")))?;
        self.replace(Stored { time_ms, sessions })?;
        self.changed = Some(Default::default());
        Ok(())
    }

    /// Like [`take_rows`](Self::take_rows), for the rows of the [plan](Self::plan).
    pub fn take_plan_rows(&mut self) -> Vec<(PlanKey, Option<Vec<u8>>)> {
        let changed = self.changed_in_plan.replace(Default::default());
        let changed = changed.unwrap_or_else(|| self.plan.rows().iter().map(|row| row.key).collect());
        changed.into_iter().map(|key| (key, self.plan.get(key).map(codec::encode_value))).collect()
    }

    /// Like [`read_rows`](Self::read_rows), for the rows of the plan. Call it after `read_rows`.
    ///
    /// # Errors
    /// If a row is not a valid plan row. The current plan is then kept.
    pub fn read_plan_rows<'a>(&mut self, rows: impl IntoIterator<Item = &'a [u8]>) -> io::Result<()> {
        let plan =
            rows.into_iter().map(codec::decode_value).collect::<Result<_, _>>().and_then(PlanTable::of);
        self.plan = plan.map_err(|cause| io::Error::other(format!("the plan cannot be decoded: {cause}")))?;
        self.changed_in_plan = Some(Default::default());
        Ok(())
    }
}
