//! The operator's commands know the members as etcd's users do, and advise only what members can do.

use openraft_test_support::wait::eventually;
use raft_meta::program::member_id;

use crate::processes::{Processes, RAFT_META};

fn id_of(member: usize) -> u64 {
    member_id(&format!("m{member}"), "etcd-cluster")
}

/// The cells of the member's line, if `command` succeeds, and the line ends with its name and its hexadecimal id.
fn row(processes: &Processes, command: &str, member: usize) -> Option<Vec<String>> {
    let output = Some(processes.run(command)).filter(|output| output.status.success())?;
    let end = [format!("m{member}"), format!("{:x}", id_of(member))];
    let text = String::from_utf8(output.stdout).unwrap();
    let mut rows = text.lines().map(|line| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
    rows.find(|row| row.ends_with(&end))
}

/// What a command says that ends with this exit code.
#[track_caller]
fn refusal(processes: &Processes, line: &str, code: i32) -> String {
    let output = processes.run(line);
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn members_are_shown_and_chosen_by_their_names_and_hexadecimal_ids() {
    let mut processes = Processes::start(RAFT_META, 3, &[]);
    for member in 0..3 {
        for command in ["status", "member list"] {
            assert_eq!(
                eventually(command, || row(&processes, command, member))[0],
                id_of(member).to_string()
            );
        }
    }
    for (member, word) in
        [(1, "m1".to_owned()), (2, format!("{:x}", id_of(2))), (0, format!("{:#x}", id_of(0)))]
    {
        eventually("the transfer", || {
            processes.run(&format!("transfer-leader --to {word}")).status.success().then_some(())?;
            row(&processes, "status", member).filter(|row| row[2] == "leader")
        });
    }
    for word in ["m1".to_owned(), format!("{:#x}", id_of(1))] {
        let said = processes.ok(&format!("health --can-stop {word} --wait 30"));
        assert!(said.contains(&format!("safe to stop node {} (m1)", id_of(1))), "{said}");
    }
    let said = refusal(&processes, "member remove m3", 2);
    assert!(said.contains(&format!("m2 is {}", id_of(2))), "{said}");

    processes.nodes.kill(&[2]);
    let named = format!("{} (m2)", id_of(2));
    eventually("the name in a sentence", || processes.ok("status").contains(&named).then_some(()));
    eventually("the name in a log", || (0..2).find(|member| processes.nodes.log(*member).contains(&named)));
    // On a busy machine, `status` may show the line before any member has said whose address that is.
    let down = eventually("the name of a member that is down", || row(&processes, "status", 2));
    assert_eq!(down[2], "down");
}

#[test]
fn advice_names_only_flags_that_members_have() {
    let processes = Processes::start(RAFT_META, 1, &[]);
    let unknown = eventually("an answer about the id", || {
        let said = String::from_utf8(processes.run("member replace 7").stderr).unwrap();
        said.contains("node 7 is not a member").then_some(said)
    });
    for said in [processes.ok("member replace --help"), unknown] {
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(said.contains("`etcdctl member add`") && !said.contains("--join"), "{said}");
    }
    assert!(!processes.ok("--help").contains("require-token"));
    let said = refusal(&processes, "require-token", 1);
    assert!(said.contains("do not use a token") && said.contains("--peer-cert-file"), "{said}");
}
