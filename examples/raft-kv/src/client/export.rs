//! `export`: all keys and values of one node, as lines.

use axum::http::Method;

use crate::cli::ExportOptions;
use crate::exit::Failure;
use crate::http::Call;
use crate::wire::{self, Consistency};

use openraft_ctl::download::download;

/// Writes the state of the first endpoint that answers. If the transfer breaks, this fails: another node
/// cannot continue it, because its state may be from another time.
pub(crate) async fn export(options: ExportOptions) -> Result<(), Failure> {
    let consistency = if options.stale { Consistency::Stale } else { Consistency::Follower };
    let call = Call::new(Method::GET, consistency.on(wire::EXPORT_PATH));
    download(&options.cluster, &call, options.output.as_deref()).await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use openraft_ctl::access::ClientAccess;
    use openraft_ctl::options::ClusterOptions;

    /// Exports into `output` from a node that announces `length` bytes and sends only `sent`.
    async fn export_of(sent: &'static str, length: usize, output: &Path) -> Result<(), Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = vec![listener.local_addr().unwrap().to_string()];
        let node = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _ = stream.read(&mut [0; 4096]).await.unwrap();
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{sent}");
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream
        });
        let cluster = ClusterOptions { endpoints, timeout_ms: 500, access: ClientAccess::default() };
        let result = export(ExportOptions { cluster, stale: true, output: Some(output.to_owned()) }).await;
        drop(node.await.unwrap());
        result
    }

    #[tokio::test]
    async fn an_export_that_breaks_off_leaves_the_file_of_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let backup = dir.path().join("backup");
        export_of("a\t1\n", 4, &backup).await.unwrap();
        let refused = export_of("a\t2\nb", 100, &backup).await.unwrap_err();
        assert!(refused.to_string().contains("no data received for 500 ms"), "{refused}");
        assert_eq!(std::fs::read_to_string(&backup).unwrap(), "a\t1\n");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1, "nothing half written is left");
        export_of("a\t2\n", 4, &backup).await.unwrap();
        assert_eq!(std::fs::read_to_string(&backup).unwrap(), "a\t2\n");
    }

    #[tokio::test]
    async fn only_its_owner_can_read_an_export() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("export");
        export_of("a\t1\n", 4, &file).await.unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
