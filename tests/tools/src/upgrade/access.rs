//! The stories of clusters with a token or with TLS. They follow `docs/security.md` and `docs/upgrading.md`
//! step by step.

use std::path::{Path, PathBuf};

use openraft_test_support::wait::poll_within;

use super::{NODES, PATIENCE, Upgrade};

const OLD: &str = "the-first-token-of-this-cluster";
const NEW: &str = "the-second-token-of-this-cluster";

/// A node reads its file of tokens every ten seconds. The load of a step lasts longer.
const RELOAD_SECONDS: u64 = 12;
/// What a node logs when it has read a changed file.
const RELOADED: &str = "the changed tokens are in use";

impl Upgrade<'_> {
    /// Upgrades a cluster that has a token, and requires it once that is possible.
    pub(super) fn with_token(&mut self) -> Result<(), String> {
        let (from, to) = (&self.settings.from, &self.settings.to);
        let options = self.give_nodes_tokens(&[OLD])?;
        self.give_clients_token(from, OLD)?;
        self.begin(from, &options)?;
        for id in 1..=NODES {
            self.step("upgrade", id, to, &options)?;
            let words = if id < NODES { "runs an earlier release" } else { "`raise-version` first" };
            // The leader may run either release.
            self.requiring_is_refused(words);
            self.under_load("new leader", id, self.step_seconds(), |run| {
                let transfer = || run.run_and_print(&["transfer-leader", "--to", &id.to_string()]);
                // It fails if the node pauses just then. The last attempt says why.
                poll_within(PATIENCE, || transfer().ok()).map_or_else(transfer, Ok)
            })?;
            self.requiring_is_refused(words);
        }
        self.under_load("raise", 0, self.step_seconds(), |run| run.run_and_print(&["raise-version"]))?;
        self.require(&options)
    }

    /// Upgrades a cluster that requires TLS.
    pub(super) fn with_tls(&mut self) -> Result<(), String> {
        let (from, to) = (&self.settings.from, &self.settings.to);
        let options = self.tls("require");
        self.clients_use_tls(from);
        self.begin(from, &options)?;
        self.phase("upgrade", to, &options)?;
        self.under_load("raise", 0, self.step_seconds(), |run| run.run_and_print(&["raise-version"]))?;
        self.plain_text_is_refused();
        Ok(())
    }

    /// Gives a token to an open cluster, requires it, and takes that back.
    pub(super) fn first_token(&mut self) -> Result<(), String> {
        let to = &self.settings.to;
        self.give_clients_token(to, OLD)?;
        self.begin(to, &[])?;
        let options = self.give_nodes_tokens(&[OLD])?;
        let mut open: Vec<u64> = (1..=NODES).collect();
        while !open.is_empty() {
            self.requiring_is_refused("it has no token");
            let leader = self.cluster.leader();
            let follower = open.iter().position(|id| Some(*id) != leader);
            self.step("first token", open.remove(follower.unwrap_or(0)), to, &options)?;
        }
        self.require(&options)?;
        self.under_load("taken back", 0, self.step_seconds(), |run| {
            run.run_and_print(&["require-token", "--off"])?;
            run.wait_until_all_have_logged("other nodes no longer need the token", 1)
        })
    }

    /// Changes the token of a cluster that requires it, without a restart.
    pub(super) fn token_change(&mut self) -> Result<(), String> {
        let to = &self.settings.to;
        let options = self.give_nodes_tokens(&[OLD])?;
        self.give_clients_token(to, OLD)?;
        self.begin(to, &options)?;
        let steps: [(&str, &[&str]); 3] =
            [("accept both", &[OLD, NEW]), ("send the new", &[NEW, OLD]), ("drop the old", &[NEW])];
        for (reloads, (phase, tokens)) in (1..).zip(steps) {
            self.under_load(phase, 0, RELOAD_SECONDS, |run| {
                run.give_nodes_tokens(tokens)?;
                run.wait_until_all_have_logged(RELOADED, reloads)?;
                run.run_and_print(&["require-token"])
            })?;
            self.give_clients_token(to, NEW)?;
        }
        self.give_clients_token(to, OLD)?;
        self.expect_refusal(self.command(&["get", "key", "--timeout-ms", "2000"]), "--token-file");
        self.give_clients_token(to, NEW)
    }

    /// Requires the token. Then a member must not start without it, and must serve again with `options`.
    fn require(&mut self, options: &[String]) -> Result<(), String> {
        let to = &self.settings.to;
        self.under_load("require", 0, self.step_seconds(), |run| {
            run.run_and_print(&["require-token"])?;
            run.wait_until_all_have_logged("other nodes now need the token", 1)
        })?;
        self.under_load("forgotten", 1, self.step_seconds(), |run| {
            run.cluster.stop(1)?;
            run.cluster.set_program(1, to, Vec::new());
            run.cluster.start(1)?;
            run.expect_refusal(Err(run.cluster.refused(1, PATIENCE)?), "the cluster requires a token");
            run.start(1, to, options)
        })
    }

    /// Checks that `require-token` is refused. Asks node 1, because it is the first that knows the command.
    fn requiring_is_refused(&self, words: &str) {
        self.expect_refusal(self.command_at(&self.addresses[0], &["require-token"]), words);
    }

    fn wait_until_all_have_logged(&self, words: &str, times: usize) -> Result<(), String> {
        let log = |id| std::fs::read_to_string(self.cluster.log_path(id)).unwrap_or_default();
        let silent = || (1..=NODES).find(|id| log(*id).matches(words).count() < times);
        poll_within(PATIENCE, || silent().is_none().then_some(()));
        silent().map_or(Ok(()), |id| Err(format!("node {id} has not logged {words:?} after {PATIENCE:?}")))
    }

    /// Writes the file that all nodes share, and returns the options that name it.
    fn give_nodes_tokens(&self, tokens: &[&str]) -> Result<Vec<String>, String> {
        Ok(vec!["--token-file".to_owned(), self.write("nodes.token", tokens)?.display().to_string()])
    }

    /// From now on, clients and administrator run `program` and send `token`.
    fn give_clients_token(&mut self, program: &Path, token: &str) -> Result<(), String> {
        let file = self.write("clients.token", &[token])?;
        self.cluster.set_client(program, [("RAFT_KV_TOKEN_FILE", file)].into());
        Ok(())
    }

    fn write(&self, name: &str, tokens: &[&str]) -> Result<PathBuf, String> {
        let (file, new) = (self.settings.dir.join(name), self.settings.dir.join("new.token"));
        let written = std::fs::write(&new, tokens.join("\n")).and_then(|()| std::fs::rename(&new, &file));
        written.map_err(|error| format!("{} cannot be written: {error}", file.display()))?;
        Ok(file)
    }
}
