//! The first step of startup: validates the settings and binds the node's ports.

use std::collections::BTreeMap;
use std::mem;

use futures::future::BoxFuture;
use openraft_engine::BasicNode;
use openraft_network_http::{Dns, Listener, Listeners, Resolver, Role, TlsMode};
use tokio::net::TcpListener;

use super::settings::Settings;
use crate::base::check;
use crate::base::error::StartError;

/// The addresses of a node and of the nodes listed with it.
pub(super) struct Addresses {
    pub(super) listens_at: String,
    /// Where the other nodes reach it.
    pub(super) advertised: String,
    /// The nodes that bootstrap the cluster. Empty if this node joins.
    pub(super) list: BTreeMap<u64, BasicNode>,
}

impl Settings {
    /// Validates the settings and starts listening.
    pub(super) fn bind(&mut self, id: u64) -> BoxFuture<'_, Result<(Listeners, Addresses), StartError>> {
        Box::pin(async move {
            self.validate()?;
            let needs_no_list = self.is_existing && self.cluster.is_empty() && self.join.is_empty();
            if self.cluster.is_empty() == self.join.is_empty() && !needs_no_list {
                return Err(StartError::Incomplete(
                    "call either cluster() to bootstrap a new cluster, or join() to join an existing one"
                        .to_owned(),
                ));
            }
            let mut list = check::list(id, mem::take(&mut self.cluster))?;
            if !check::is_exact_in_json(id) {
                tracing::warn!(
                    id,
                    "this node's id is above 9007199254740992, so many JSON parsers will round it and \
                     scripts may confuse it with another node; prefer a smaller id"
                );
            }
            if let Some(listed) = list.get(&id) {
                for warning in check::ignored(listed, self.advertise.as_deref(), !self.promote) {
                    tracing::warn!(id, "{warning}");
                }
            }
            let given = list.get(&id).map(|node| node.addr.clone()).or(self.advertise.take());
            let (listener, listens_at) =
                listen(self.listener.take(), self.listen.take().or(given.clone())).await?;
            let advertised = given.unwrap_or_else(|| listens_at.clone());
            check::reachable(&format!("node {id}"), &advertised)?;
            check::members(&advertised, &self.join)?;
            if needs_no_list {
                list.insert(id, BasicNode::new(advertised.clone()));
            }
            let mut listeners = vec![(listener, Role::Node)];
            listeners.extend(self.further_listeners.drain(..).map(|listener| (listener.into(), Role::Node)));
            for (address, highest) in self.listen_also.clone() {
                let (listener, address) = listen(None, Some(address)).await?;
                tracing::info!(
                    id, listen = %address,
                    "listening on an additional address, for roles up to {highest}"
                );
                listeners.push((listener, highest));
            }
            let mut listeners = Listeners::of(listeners)
                .max_streams(self.max_streams)
                .operator_paths(self.probes.for_operators());
            if let Some(takes_clients) = &self.takes_clients {
                listeners = listeners.hold_back_grpc(takes_clients.subscribe());
            }
            Ok((listeners, Addresses { listens_at, advertised, list }))
        })
    }

    fn validate(&self) -> Result<(), StartError> {
        check::runtime()?;
        self.config.validate()?;
        if self.compares_every.is_some_and(|pause| pause.is_zero()) {
            return Err(StartError::Incomplete(
                "compare_states_every is zero: set an interval, such as one minute".to_owned(),
            ));
        }
        let has_client_address = self.listen_also.iter().any(|(_, highest)| *highest == Role::Operator);
        if self.takes_clients.is_some() && !has_client_address {
            let reason = "hold_back_grpc needs an address that peers do not use: call listen_clients too";
            return Err(StartError::Incomplete(reason.to_owned()));
        }
        if let Some(role) =
            self.token.as_ref().map(|token| token.own_role()).filter(|role| *role != Role::Node)
        {
            return Err(StartError::Incomplete(format!(
                "a node sends the first token in its token file to its peers, but that token has the role \
                 {role}: put the node token on the first line"
            )));
        }
        if self.tls.as_ref().is_some_and(|tls| tls.has_roles() && tls.present_mode() != TlsMode::Require) {
            let reason = "certificate roles need the TLS mode `require`: finish the migration to TLS first";
            return Err(StartError::Incomplete(reason.to_owned()));
        }
        Ok(())
    }
}

/// Returns the listener and its address. A host name is kept, because other nodes and the condition for
/// admission use it. Port 0 is replaced by the real port.
async fn listen(
    listener: Option<TcpListener>,
    listen: Option<String>,
) -> Result<(Listener, String), StartError> {
    let (listener, listen) = match (listener, listen) {
        (Some(listener), listen) => (listener.into(), listen.unwrap_or_else(|| ":0".to_owned())),
        (None, Some(listen)) => {
            check::listens(&listen)?;
            // Unlike tokio's lookup, this one does not keep the process from exiting if it hangs.
            let resolved = Dns.resolve(&listen).await.map_err(|source| listen_error(&listen, source))?;
            (Listener::bind(&resolved).await.map_err(|source| listen_error(&listen, source))?, listen)
        }
        (None, None) => {
            return Err(StartError::Incomplete(
                "a joining node needs an address that other nodes can reach: call listen()".to_owned(),
            ));
        }
    };
    if listen.ends_with(":0") {
        let bound = listener.local_addr().map_err(|source| listen_error(&listen, source))?;
        return Ok((listener, bound.to_string()));
    }
    Ok((listener, listen))
}

fn listen_error(address: &str, source: std::io::Error) -> StartError {
    StartError::Listen { address: address.to_owned(), source }
}
