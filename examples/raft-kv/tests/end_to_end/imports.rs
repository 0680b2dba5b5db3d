//! What `import` makes of files as people save them, and what it says when it is interrupted.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use openraft_test_support::process::signal;
use openraft_test_support::wait::eventually;

use crate::harness::{Cluster, PROGRAM, assert_refused};

#[test]
fn files_of_every_kind_are_imported_and_what_is_not_understood_changes_nothing() {
    let (cluster, _) = Cluster::start(&[]);
    for (options, file, held) in [
        (&[][..], &b"\xef\xbb\xbfcity\tOslo\r\n  \r\nzip\t0150\r\n"[..], "city\tOslo\nzip\t0150\n"),
        (&[], b"{\"key\": \"city\", \"value\": \"Bergen\"}\n", "city\tBergen\nzip\t0150\n"),
        (&[], b"key,value\rzip,5003\r", "city\tBergen\nzip\t5003\n"),
        (&["--format", "csv"], b"city,\"Oslo, N\"\n", "city\tOslo, N\nzip\t5003\n"),
        (&["--format", "json"], b"{\"city\": \" x \", \"zip\": 150}", "city\t x \nzip\t150\n"),
        (&["--format", "lines"], b"city,zip 1\n", "city\t x \ncity,zip\t1\nzip\t150\n"),
    ] {
        let path = cluster.file("input", file);
        let output = cluster.client("import", &[options, &[path.to_str().unwrap()]].concat());
        assert!(output.status.success(), "{output:?}");
        assert_eq!(cluster.export(1), held);
    }
    let before = cluster.export(1);
    for (file, words) in [
        (&b"new 1\n{\"key\": \"a\"}\n"[..], ["nothing was written: line 2", "looks like JSON"]),
        (b"key,value\nnew,1\nnew,2,3\n", ["nothing was written: line 3", "3 columns"]),
    ] {
        assert_refused(&cluster.client_with("import", &[], file), 1, &words);
    }
    assert_eq!(cluster.export(1), before);
}

#[test]
fn an_import_that_is_interrupted_says_what_is_written_and_ends_by_the_signal() {
    let (cluster, _) = Cluster::start(&[]);
    let lines: String = (0..200_000).map(|i| format!("key-{i:06}\tvalue\n")).collect();
    let file = cluster.file("input", lines.as_bytes());
    let import = Command::new(PROGRAM)
        .args(["import", "--endpoints", &cluster.endpoints(), "--in-flight", "4"])
        .arg(file)
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    eventually("some keys", || cluster.status(1)?["keys"].as_u64().filter(|keys| *keys > 10));
    signal(import.id(), "INT");
    let output = import.wait_with_output().unwrap();
    assert_eq!(output.status.signal(), Some(2), "{output:?}");
    let held = cluster.export(1);
    let written = held.lines().count();
    assert!(lines.starts_with(&held) && written < 200_000);
    let next = format!("{} were not: \"key-{written:06}\" and all that sort after it", 200_000 - written);
    let told = String::from_utf8(output.stderr).unwrap();
    for words in [&format!("interrupted: {written} of 200000 keys were written"), &next] {
        assert!(told.contains(words), "{words:?} is missing from: {told}");
    }
}

#[test]
fn output_that_nobody_reads_any_more_is_no_error_to_speak_of() {
    let (cluster, _) = Cluster::start(&[]);
    cluster.put_until_done(1, "/v1/kv/large", &vec![b'x'; 1 << 20]);
    for command in [&["export"][..], &["get", "large"]] {
        let mut child = Command::new(PROGRAM)
            .args([&command[..1], &["--endpoints", &cluster.endpoints()], &command[1..]].concat())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        assert_eq!(
            (output.status.code(), &output.stderr[..]),
            (Some(1), &b""[..]),
            "{command:?}: {output:?}"
        );
    }
}
