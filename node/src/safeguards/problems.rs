//! The problems that the application has reported on this node. They become part of the cluster's health status.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::host::Host;

/// How a problem that an application [reports](crate::RaftNode::report_problem) affects the cluster's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Severity {
    /// `raftctl health` prints it, and the cluster is still healthy.
    Warning,
    /// The cluster is degraded, and `raftctl health --cluster` fails.
    Fault,
}

/// The current problems, by the name of the check that found each.
#[derive(Default)]
pub(crate) struct Problems(Mutex<BTreeMap<&'static str, (Severity, String)>>);

impl Problems {
    pub(crate) fn on(host: &Host) -> &Self {
        host.features.get()
    }

    pub(crate) fn report(&self, check: &'static str, severity: Severity, message: String) {
        self.0.lock().insert(check, (severity, message));
    }

    pub(crate) fn withdraw(&self, check: &str) {
        self.0.lock().remove(check);
    }

    pub(crate) fn messages(&self, wanted: Severity) -> Vec<String> {
        let mut messages = Vec::new();
        for (severity, message) in self.0.lock().values() {
            if *severity == wanted {
                messages.push(message.clone());
            }
        }
        messages
    }
}
