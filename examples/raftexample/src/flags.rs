//! The command line.

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgAction, Parser};
use openraft_ctl::serve::RecordOptions;

/// One node of a replicated key-value store.
#[derive(Debug, Parser)]
#[command(version)]
pub(crate) struct Flags {
    /// This node's id: its position in --cluster, starting at 1.
    #[arg(long, default_value_t = 1)]
    pub(crate) id: u64,
    /// Comma-separated peer URLs, each http://HOST:PORT. Use the same list on every node.
    #[arg(long, default_value = "http://127.0.0.1:9021", value_delimiter = ',', value_parser = parse_url)]
    pub(crate) cluster: Vec<String>,
    /// The port for clients, on all addresses of this machine.
    #[arg(long, default_value_t = 9121)]
    pub(crate) port: u16,
    /// Join the existing cluster of the other listed nodes. First send POST /ID to one of them.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value_t = false, action = ArgAction::Set)]
    pub(crate) join: bool,
    /// The cluster's name. Nodes that use a different name are refused.
    #[arg(long, default_value = "raftexample", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) records: RecordOptions,
    /// Take a snapshot after this many entries, and keep as many in the log behind it.
    #[arg(long, default_value_t = 10_000, hide = true)]
    pub(crate) snapshot_entries: u64,
}

/// The flag that `-name` means. etcd's example is written in Go, and takes `-id` for `--id`.
pub(crate) fn long_name(name: &str) -> Option<&str> {
    (name.len() > 1 && name.starts_with(|first: char| first.is_ascii_lowercase())).then_some(name)
}

impl Flags {
    /// The nodes of the list with their ids.
    pub(crate) fn peers(&self) -> impl Iterator<Item = (u64, String)> {
        (1..).zip(self.cluster.iter().cloned())
    }

    /// The `host:port` of this node in the list.
    ///
    /// # Errors
    /// If the list does not contain this node.
    pub(crate) fn own_address(&self) -> Result<String, String> {
        let own_peer = self.peers().find(|(id, _)| *id == self.id);
        own_peer.map(|(_, address)| address).ok_or_else(|| {
            let count = self.cluster.len();
            format!(
                "--id {} is not a position in --cluster, which has {count} URLs and counts from 1",
                self.id
            )
        })
    }

    /// The `host:port` of the nodes that this one may join.
    ///
    /// # Errors
    /// If the list contains no other node.
    pub(crate) fn others(&self) -> Result<Vec<String>, String> {
        let others = self.peers().filter(|(id, _)| *id != self.id).map(|(_, address)| address);
        let others: Vec<String> = others.collect();
        if others.is_empty() {
            return Err(
                "--join needs existing members to contact: list them in --cluster, before this node's URL"
                    .to_owned(),
            );
        }
        Ok(others)
    }
}

/// `host:port` of a peer's URL.
///
/// # Errors
/// If the URL is malformed. The message shows the expected form.
pub(crate) fn parse_url(url: &str) -> Result<String, String> {
    let address = url.strip_prefix("http://").map(|rest| rest.strip_suffix('/').unwrap_or(rest));
    let valid = address.filter(|address| {
        address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty()
                && !host.contains(['/', '@', '?', '#', ' '])
                && port.parse().is_ok_and(|port: u16| port > 0)
        })
    });
    valid.map(str::to_owned).ok_or_else(|| format!("{url:?} is not a valid peer URL: use http://HOST:PORT"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peers_url_is_http_with_host_and_port() {
        assert_eq!(parse_url("http://127.0.0.1:2379").as_deref(), Ok("127.0.0.1:2379"));
        assert_eq!(parse_url("http://[::1]:2379/").as_deref(), Ok("[::1]:2379"));
        for bad in
            ["", "127.0.0.1:2379", "https://host:1", "http://host", "http://:1", "http://h:0", "http://a/b:1"]
        {
            assert!(parse_url(bad).is_err_and(|words| words.contains("http://HOST:PORT")), "{bad}");
        }
    }

    #[test]
    fn flags_are_taken_as_the_original_takes_them() {
        let parse = |line: &str| {
            let arguments = openraft_ctl::serve::with_two_dashes(line.split(' '), long_name);
            let flags = Flags::try_parse_from(arguments).unwrap();
            (flags.id, flags.port, flags.join)
        };
        assert_eq!(parse("raftexample -id 2 -port=5 -join"), (2, 5, true));
        assert_eq!(parse("raftexample --id=2 --port 5 --join=true"), (2, 5, true));
        assert_eq!(parse("raftexample --join=false"), (1, 9121, false));
    }

    #[test]
    fn an_id_beyond_the_list_is_refused() {
        let flags =
            |id: &str| Flags::parse_from(["raftexample", "--id", id, "--cluster", "http://a:1,http://b:2"]);
        assert_eq!(flags("2").own_address().as_deref(), Ok("b:2"));
        assert!(flags("0").own_address().is_err());
        assert!(flags("3").own_address().is_err());
        assert_eq!(flags("2").others(), Ok(vec!["a:1".to_owned()]));
        assert!(
            Flags::parse_from(["raftexample", "--join"])
                .others()
                .is_err_and(|words| words.contains("--cluster"))
        );
    }
}
