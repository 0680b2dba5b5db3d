//! Runs the commands that the program advises, as they are printed, on a sharded cluster with TLS, a token and a name.

mod in_messages;

use std::path::Path;
use std::process::{Command, Output};

use openraft_test_support::certificates::{Ca, Files};
use openraft_test_support::nodes::NodeProcesses;
use openraft_test_support::ports::addresses;
use openraft_test_support::wait::eventually;

const PROGRAM: &str = env!("CARGO_BIN_EXE_object-names");
/// One bucket for each of the two groups.
const BUCKETS: [&str; 2] = ["logs", "photos"];

/// An operator's shell, in the directory of the nodes.
struct Site {
    nodes: NodeProcesses,
    addresses: Vec<(u64, String)>,
    certificate: Files,
    _ca: Ca,
}

impl Site {
    /// Starts three nodes, and stores an object in each group. The fourth address stays free.
    fn start() -> Self {
        let addresses = addresses(4);
        let ca = Ca::new();
        let (host, _) = addresses[0].1.rsplit_once(':').unwrap();
        let certificate = ca.sign("node", &[host]);
        let mut site = Self { nodes: NodeProcesses::default(), addresses, certificate, _ca: ca };
        std::fs::write(site.nodes.dir().join("token"), "a-token-that-is-long-enough-for-a-test\n").unwrap();

        let cluster: Vec<_> =
            site.addresses[..3].iter().map(|(id, address)| format!("{id}={address}")).collect();
        for id in 1..=3 {
            let options = "--groups 2 --name 'my store' --token-file token";
            site.serve(id, &format!("object-names serve {id} 'data {id}' {} {options}", cluster.join(",")));
        }
        for bucket in BUCKETS {
            site.as_client(1, &format!("object-names put {bucket} first disk"));
        }
        site.until_said(&format!("object-names status {}", site.connection(1)), "require the token");
        site
    }

    fn address(&self, id: usize) -> &str {
        &self.addresses[id - 1].1
    }

    fn tls_options(&self) -> String {
        let Files { cert, key, ca } = &self.certificate;
        format!("--tls-cert {} --tls-key {} --tls-ca {}", cert.display(), key.display(), ca.display())
    }

    /// The options with which an admin command reaches node `id`.
    fn connection(&self, id: usize) -> String {
        format!("--endpoints {} {} --token-file token", self.address(id), self.tls_options())
    }

    /// Runs `line` in a shell, which finds no other program.
    fn shell(&self, line: &str) -> Command {
        let line = line.replacen("object-names", &format!("exec '{PROGRAM}'"), 1);
        let mut command = Command::new("/bin/sh");
        command.args(["-c", &line]).env("PATH", "/nonexistent").current_dir(self.nodes.dir());
        command
    }

    /// Starts a node. As the instructions say, this adds the TLS options and names the token file.
    fn serve(&mut self, id: usize, line: &str) {
        let mut command =
            self.shell(&format!("{} {}", line.replace("TOKEN_FILE", "token"), self.tls_options()));
        self.nodes.start(id, &mut command);
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let output = self.shell(line).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
        said(&output)
    }

    #[track_caller]
    fn until_ok(&self, line: &str) -> String {
        until_success(&mut self.shell(line))
    }

    #[track_caller]
    fn until_said(&self, line: &str, words: &str) -> String {
        eventually(&format!("`{line}` to say {words:?}"), || {
            Some(said(&self.shell(line).output().unwrap())).filter(|text| text.contains(words))
        })
    }

    /// Client commands take their connection from the environment. So does the advice of a command that contacts no node.
    #[track_caller]
    fn as_client(&self, id: usize, line: &str) -> String {
        let mut command = self.shell(line);
        command.env("OBJECTS_ENDPOINTS", self.address(id)).env("OBJECTS_TOKEN_FILE", "token");
        command.env("OBJECTS_TLS_CERT", &self.certificate.cert).env("OBJECTS_TLS_KEY", &self.certificate.key);
        until_success(command.env("OBJECTS_TLS_CA", &self.certificate.ca))
    }

    #[track_caller]
    fn check_has_all_objects(&self, id: usize) {
        for bucket in BUCKETS {
            self.as_client(id, &format!("object-names get {bucket} first"));
        }
    }
}

fn said(output: &Output) -> String {
    String::from_utf8([&output.stdout[..], &output.stderr[..]].concat()).unwrap()
}

#[track_caller]
fn until_success(command: &mut Command) -> String {
    eventually(&format!("{command:?} to succeed"), || {
        let output = command.output().unwrap();
        output.status.success().then(|| said(&output))
    })
}

/// The command in `text` that begins with `start`. It ends at a backtick, or with its line.
#[track_caller]
fn advised<'a>(text: &'a str, start: &str) -> &'a str {
    let Some(position) = text.find(start) else { panic!("`{start}` is not advised: {text}") };
    text[position..].split(['`', '\n']).next().unwrap()
}

#[test]
fn the_advice_for_replacing_and_recovering_nodes_works() {
    let mut site = Site::start();
    let connection = site.connection(1);

    site.nodes.stop(3, "TERM");
    let replaced = site.until_ok(&format!("object-names member replace 3 {connection}"));
    let join = advised(&replaced, "--join ");
    let own_options = format!("3={} --name 'my store' --token-file token", site.address(3));
    site.serve(3, &format!("object-names serve 3 'new 3' {own_options} {join}"));
    site.check_has_all_objects(3);

    let unknown = site.until_said(&format!("object-names member replace 9 {connection}"), "is not a member");
    assert!(site.until_ok(advised(&unknown, "object-names member list")).contains(site.address(2)));

    site.nodes.kill(&[1, 2, 3]);
    let health = said(&site.shell(&format!("object-names health --cluster {connection}")).output().unwrap());
    assert!(health.contains("check the addresses") && !health.contains("release"), "{health}");

    let preview = site.ok("object-names recover 'data 1' 'data 2'");
    let recovered = site.ok(advised(&preview, "object-names recover "));
    let start = advised(&recovered, "object-names serve ");
    let id = start.split(' ').nth(2).unwrap().parse().unwrap();
    site.serve(id, start);
    site.check_has_all_objects(id);
}

#[test]
fn the_advice_for_removing_a_node_and_repairing_a_directory_works() {
    let mut site = Site::start();
    let connection = site.connection(1);
    let options = "--name 'my store' --token-file token";
    let join = format!("--join {}", site.address(1));
    site.serve(4, &format!("object-names serve 4 'data 4' 4={} {options} {join}", site.address(4)));
    site.check_has_all_objects(4);

    // A node that does not respond could be removed without a drain.
    site.until_ok(&format!("object-names health --cluster --strict {connection}"));
    let remove = format!("object-names member remove 3 {connection}");
    let refusal = site.until_said(&remove, "object-names drain 3");
    site.until_ok(advised(&refusal, "object-names drain "));
    site.until_ok(&remove);

    site.nodes.stop(2, "TERM");
    cut_off_the_log(&site.nodes.dir().join("data 2/log"));
    let diagnosis = site.until_said("object-names doctor 'data 2'", "object-names member replace 2");
    site.as_client(1, advised(&diagnosis, "object-names member replace "));
    site.serve(2, &format!("object-names serve 2 'new 2' 2={} {options} {join}", site.address(2)));
    site.check_has_all_objects(2);

    let usage = site.until_ok(&format!("object-names status --usage {connection}"));
    assert!(BUCKETS.iter().all(|bucket| usage.contains(&format!("{bucket}/"))), "{usage}");
    site.until_said(&format!("object-names status --top {connection}"), "busiest callers");
}

/// Overwrites the second half of what each file of the log contains with zeros.
fn cut_off_the_log(log: &Path) {
    for entry in std::fs::read_dir(log).unwrap() {
        let path = entry.unwrap().path();
        let mut bytes = std::fs::read(&path).unwrap();
        let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        bytes[used / 2..].fill(0);
        std::fs::write(&path, bytes).unwrap();
    }
}

#[test]
fn the_advice_after_a_restore_works() {
    let mut site = Site::start();
    site.until_ok(&format!("object-names backup --leave-out 2 partial {}", site.connection(1)));
    site.nodes.kill(&[1, 2, 3]);

    let node = format!("--data \"it's restored\" --id 1 --address {}", site.address(1));
    let restored = site.ok(&format!("object-names restore partial --accept-missing-groups {node}"));
    site.serve(1, advised(&restored, "object-names serve "));
    let recover_groups = advised(&restored, "object-names recover-groups ");
    site.until_said(&format!("{recover_groups} {} --token-file token", site.tls_options()), "ok, recovered");
    let join = advised(&restored, "--join ");
    site.serve(2, &format!("object-names serve 2 'new 2' 2={} {join}", site.address(2)));

    for bucket in BUCKETS {
        site.as_client(2, &format!("object-names put {bucket} second disk"));
    }
    assert_eq!(site.as_client(2, "object-names list").lines().count(), 3);
}

#[test]
fn the_program_prints_its_version() {
    let output = Command::new(PROGRAM).arg("--version").output().unwrap();
    assert_eq!(said(&output), format!("object-names {}\n", env!("CARGO_PKG_VERSION")));
}
