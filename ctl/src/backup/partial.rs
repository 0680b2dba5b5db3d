//! What `backup` and `restore` say about a backup that leaves out groups.

use std::io::Write;
use std::path::Path;

use openraft_node::MissingGroup;

use crate::exit::Failure;
use crate::program::advice::admin_program;
use crate::shell::for_a_shell;
use crate::spoken::comma_separated;

/// Refuses to replace an earlier backup, which may have the only copy of the groups that are left out.
pub(super) fn check_is_new(file: &Path) -> Result<(), Failure> {
    // A shell creates an empty file for a redirection to `/dev/stdout`.
    let has_content = std::fs::metadata(file).is_ok_and(|found| found.is_file() && found.len() > 0);
    if has_content && file != Path::new("-") {
        return Err(Failure::error(format!(
            "{} exists, and may have the groups that you leave out: write a partial backup to a new file",
            file.display()
        )));
    }
    Ok(())
}

/// Lists the missing groups. Empty for a complete backup.
pub(super) fn describe(missing_groups: &[MissingGroup]) -> String {
    if missing_groups.is_empty() {
        return String::new();
    }
    let mut text = "This is a partial backup. It has no data of:\n".to_owned();
    for MissingGroup { group, slots, .. } in missing_groups {
        text += &match slots {
            Some(slots) if !slots.is_empty() => format!("  group {group}, with slots {slots}\n"),
            _ => format!("  group {group}\n"),
        };
    }
    text
}

/// Says what becomes of the missing groups in a cluster that was restored at `address`. Empty for a complete backup.
pub(super) fn advice_after_restore(missing_groups: &[MissingGroup], address: &str) -> String {
    let mut planned = Vec::new();
    for missing in missing_groups {
        // A planned group without slots is created again automatically.
        if missing.slots.as_ref().is_some_and(|slots| !slots.is_empty()) {
            planned.push(missing.group.to_string());
        }
    }
    let mut text = String::new();
    if !planned.is_empty() {
        text += &format!(
            "Requests for the slots of a missing group fail until you restart it empty, unless\n\
             another group has an earlier copy of them from a move. Make sure that the old\n\
             nodes are off, start this one, and run this with any TLS and token options:\n  \
             {} recover-groups {} --accept-loss --empty --lost-nodes-are-off --endpoints {}\n",
            admin_program(),
            planned.join(" "),
            for_a_shell(address)
        );
    }
    if missing_groups.iter().any(|missing| missing.slots.is_none()) {
        text += "A missing group outside a plan does not exist in the new cluster. If the\n\
                 application creates it again, it starts empty.\n";
    }
    text
}

/// Says on standard error that a backup is partial, if it went to a pipe and so gets no summary.
pub(super) fn warn_about_stream(left_out: &[u64]) {
    if !left_out.is_empty() {
        // The backup is valid even if the terminal is gone.
        let _ = writeln!(
            std::io::stderr(),
            "This is a partial backup. Groups left out: {}",
            comma_separated(left_out)
        );
    }
}

/// Adds the remedy if an endpoint has refused the option, which an earlier release does by quoting the query.
pub(super) fn explain_unknown_option(failure: Failure) -> Failure {
    match failure {
        Failure::Error(message)
            if message.contains("leave_out=") && message.contains("; use ?stale=true") =>
        {
            Failure::Error(format!("{message}. --leave-out needs release 0.6.0 or later on the endpoint"))
        }
        other => other,
    }
}
