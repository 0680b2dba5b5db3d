//! Keeps the last use of each token in a file, so that a token in use survives a restart and an expired one
//! does not return.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft_node::Env;
use openraft_node::adapters::system::fs;
use openraft_node::adapters::system::thread::spawn_blocking;

use super::directory::write_atomically;
use crate::server::Shared;

const FILE: &str = "token-uses";

/// Without the file, clients only have to log in again.
pub(super) fn load(data: &Path, shared: &Shared) {
    shared.restore_token_uses(&fs::read(&data.join(FILE)).unwrap_or_default());
}

/// Saves the uses regularly, and once more when the member closes.
pub(super) async fn keep_saved(data: PathBuf, shared: Arc<Shared>) {
    let env = Env::tokio();
    let mut saved = Vec::new();
    let mut is_closed = false;
    while !is_closed {
        is_closed = env.timeout(shared.token_uses_saved_every(), shared.closed()).await.is_ok();
        let uses = shared.lasting_token_uses();
        let data = data.clone();
        if uses != saved {
            saved.clone_from(&uses);
            if let Ok(Err(error)) = spawn_blocking(move || write_atomically(&data, FILE, &uses)).await {
                tracing::warn!(%error, "cannot save the uses of tokens, so clients may have to log in after a restart");
            }
        }
    }
}
