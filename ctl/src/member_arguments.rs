//! Replaces the names of members on a command line with their ids.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::sync::LazyLock;

use clap::error::ErrorKind;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};
use openraft_node::NodeStatus;

use crate::commands::Commands;
use crate::endpoints::{Found, query_statuses};
use crate::exit::Failure;
use crate::names::{names_in, names_of, statuses};
use crate::one_cluster::check_one_cluster;
use crate::options::ClusterOptions;

/// The value name of every argument that takes the id of a member.
const MEMBER_VALUE_NAME: &str = "ID";
/// The arguments of the admin commands that take the id of a member.
static MEMBER_ARGUMENTS: LazyLock<Vec<MemberArgument>> =
    LazyLock::new(|| member_arguments(&Commands::augment_subcommands(Command::new("admin")), &[]));
/// The commands for which a name may refer to a node that has been removed.
const TAKE_A_REMOVED_NODE: [&[&str]; 2] = [&["member", "replace"], &["discard"]];

struct MemberArgument {
    /// The names of its command, such as `member` and `remove`.
    path: Vec<String>,
    id: String,
}

/// Finds the member arguments of `command`, which is at `path`, and of its subcommands. Only a command that has endpoints
/// can look up a name.
fn member_arguments(command: &Command, path: &[String]) -> Vec<MemberArgument> {
    let mut found = Vec::new();
    let has_endpoints = command.get_arguments().any(|argument| argument.get_id() == "endpoints");
    for argument in command.get_arguments() {
        let value_names = argument.get_value_names().unwrap_or_default();
        if has_endpoints && value_names.iter().any(|name| name.as_str() == MEMBER_VALUE_NAME) {
            found.push(MemberArgument { path: path.to_vec(), id: argument.get_id().to_string() });
        }
    }
    for subcommand in command.get_subcommands() {
        let mut subpath = path.to_vec();
        subpath.push(subcommand.get_name().to_owned());
        found.extend(member_arguments(subcommand, &subpath));
    }
    found
}

/// Lets the admin commands accept a member's [name](openraft_node::NodeBuilder::member_names), or its
/// hexadecimal id with or without `0x`, wherever they take an id. Returns `arguments` with the decimal id
/// substituted, for `command` to parse. `command` must be [prepared](crate::Program::prepare).
///
/// A word with only digits is always a decimal id, and the endpoints are only queried for other words. If a
/// value cannot be parsed and the command line also has another error or asks for help, this exits the
/// process as clap does.
///
/// # Errors
/// Returns [`Failure::Usage`] if a word matches no member, or several. Returns another failure if no endpoint
/// responds, or if the endpoints belong to different clusters.
pub async fn with_ids(command: &Command, arguments: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    let parsed = command.clone().try_get_matches_from(&arguments);
    if !parsed.is_err_and(|error| error.kind() == ErrorKind::ValueValidation) {
        return Ok(arguments);
    }
    let lenient = lenient(command);
    // The program's own parser would blame the name for whatever else is wrong.
    let matches = lenient.clone().try_get_matches_from(&arguments).unwrap_or_else(|error| error.exit());
    let may_be_removed = TAKE_A_REMOVED_NODE.iter().any(|&path| matches_of(&matches, path).is_some());
    let named: Vec<_> = members_in(&matches).filter(|(word, _)| !is_decimal(word)).collect();
    let Some(&(_, matches)) = named.first() else { return Ok(arguments) };
    let cluster =
        ClusterOptions::from_arg_matches(matches).map_err(|error| Failure::Usage(error.to_string()))?;
    let found = query_statuses(&cluster.client()?).await;
    check_one_cluster(&found)?;
    let mut arguments = arguments;
    for (word, _) in named {
        let id = id_of(word, &found, may_be_removed)?;
        arguments = replace_with_id(&lenient, &arguments, word, id).unwrap_or(arguments);
    }
    Ok(arguments)
}

/// The arguments of the subcommand at `path`, if that one was chosen.
fn matches_of<'a>(matches: &'a ArgMatches, path: &[impl AsRef<str>]) -> Option<&'a ArgMatches> {
    path.iter().try_fold(matches, |matches, name| {
        matches.subcommand().filter(|(chosen, _)| *chosen == name.as_ref()).map(|(_, matches)| matches)
    })
}

fn is_decimal(word: &str) -> bool {
    word.strip_prefix('+').unwrap_or(word).bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns a copy of `command` that accepts any word as a member id.
fn lenient(command: &Command) -> Command {
    MEMBER_ARGUMENTS
        .iter()
        .fold(command.clone(), |command, member| with_any_word(command, &member.path, &member.id))
}

fn with_any_word(command: Command, path: &[String], id: &str) -> Command {
    match path {
        [first, rest @ ..] => command.mut_subcommands(|subcommand| {
            if subcommand.get_name() == first.as_str() {
                with_any_word(subcommand, rest, id)
            } else {
                subcommand
            }
        }),
        [] => command.mut_args(|argument| {
            if argument.get_id() == id {
                argument.value_parser(clap::value_parser!(String))
            } else {
                argument
            }
        }),
    }
}

/// Returns each word that refers to a member, with the arguments of its command.
fn members_in(matches: &ArgMatches) -> impl Iterator<Item = (&str, &ArgMatches)> {
    MEMBER_ARGUMENTS.iter().filter_map(move |MemberArgument { path, id }| {
        let matches = matches_of(matches, path.as_slice())?;
        // Skip a program's own command of the same name. Only the admin commands have this option.
        matches.try_get_raw("timeout_ms").ok()??;
        Some((matches.try_get_one::<String>(id).ok()??.as_str(), matches))
    })
}

/// Parses `arguments`, and returns the words that refer to members.
fn member_words(lenient: &Command, arguments: &[OsString]) -> Option<Vec<String>> {
    let matches = lenient.clone().try_get_matches_from(arguments).ok()?;
    Some(members_in(&matches).map(|(word, _)| word.to_owned()).collect())
}

/// Replaces `word` with `id` where it refers to a member. The same word may also be a command or another
/// option's value, so this tries each occurrence, and lets the parser confirm the right one.
fn replace_with_id(lenient: &Command, arguments: &[OsString], word: &str, id: u64) -> Option<Vec<OsString>> {
    let mut expected = member_words(lenient, arguments)?;
    *expected.iter_mut().find(|member| member.as_str() == word)? = id.to_string();
    (0..arguments.len()).find_map(|position| {
        let flag = arguments[position].to_str()?.strip_suffix(word)?;
        let mut changed = arguments.to_vec();
        changed[position] = format!("{flag}{id}").into();
        (member_words(lenient, &changed)? == expected).then_some(changed)
    })
}

fn id_of(word: &str, found: &[Found], may_be_removed: bool) -> Result<u64, Failure> {
    if statuses(found).next().is_none() {
        let reason = found.iter().find_map(|(_, status)| status.as_ref().err());
        let reason = reason.map_or("no endpoint responded in time", String::as_str);
        return Err(Failure::error(format!("cannot look up member {word:?}: {reason}")));
    }
    // Prefer the leader's view: a removed or lagging node may still map the name to an earlier id.
    let leader =
        statuses(found).filter(|status| status.leader == Some(status.id)).max_by_key(|status| status.term);
    let mut ids = leader.map(|leader| matching_ids(word, leader, may_be_removed)).unwrap_or_default();
    if ids.is_empty() {
        ids = statuses(found).flat_map(|status| matching_ids(word, status, may_be_removed)).collect();
    }
    let problem = match Vec::from_iter(ids)[..] {
        [id] => return Ok(id),
        [] => "is not the name or id of a member",
        _ => "matches several members, so use the decimal id",
    };
    let known: Vec<String> = names_of(found).iter().map(|(id, name)| format!("{name} is {id}")).collect();
    let known = if known.is_empty() { "the members have no names".to_owned() } else { known.join(", ") };
    Err(Failure::Usage(format!("{word:?} {problem}: {known}")))
}

/// Returns the ids that `word` matches according to this node. The node may also know the names of former
/// members, so a current member with the same name takes precedence.
fn matching_ids(word: &str, status: &NodeStatus, may_be_removed: bool) -> BTreeSet<u64> {
    let digits = word.strip_prefix("0x").unwrap_or(word);
    // `from_str_radix` would accept a leading plus sign.
    let hex = if digits.starts_with('+') { None } else { u64::from_str_radix(digits, 16).ok() };
    let names = names_in([status]);
    let members = status.members.iter().map(|member| member.id);
    let members: BTreeSet<_> =
        members.filter(|id| Some(*id) == hex || names.get(*id) == Some(word)).collect();
    if !members.is_empty() {
        return members;
    }
    names
        .iter()
        .filter(|(id, name)| Some(*id) == hex || may_be_removed && *name == word)
        .map(|(id, _)| id)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::tests::node;

    fn id_of(word: &str, found: &[Found]) -> Result<u64, Failure> {
        super::id_of(word, found, false)
    }

    fn command() -> Command {
        crate::Commands::augment_subcommands(Command::new("shop"))
    }

    fn words(line: &str) -> Vec<OsString> {
        ["shop"].into_iter().chain(line.split(' ')).map(OsString::from).collect()
    }

    #[test]
    fn a_word_means_the_one_member_with_that_name_or_hexadecimal_id() {
        let found = [node(1, 1, &[(1, "one"), (10, "twin"), (11, "twin"), (16, "a"), (255, "")])];
        for (word, id) in [("one", 1), ("ff", 255), ("0xFF", 255), ("0x10", 16), ("0xa", 10)] {
            assert_eq!(id_of(word, &found), Ok(id), "{word}");
        }
        for word in ["two", "One", "fe", "0x", "+ff", "twin", "a"] {
            let said = id_of(word, &found);
            assert!(matches!(&said, Err(Failure::Usage(why)) if why.contains("one is 1, ")), "{said:?}");
        }
        assert!(matches!(id_of("one", &[("a:1".into(), Err("down".into()))]), Err(Failure::Error(_))));
    }

    #[test]
    fn the_leader_says_which_member_has_a_name_now() {
        let (old, new) = (node(2, 1, &[(2, "b")]), node(3, 1, &[(3, "b")]));
        assert!(id_of("b", &[old.clone(), new]).is_err());
        assert_eq!(id_of("b", &[old, node(1, 1, &[(1, "a"), (3, "b")])]), Ok(3));
    }

    #[test]
    fn a_name_means_a_removed_node_only_where_one_is_wanted_and_no_member_has_it() {
        let mut found = [node(1, 1, &[(1, "one"), (2, "one"), (3, "gone")])];
        found[0].1.as_mut().unwrap().members.truncate(1);
        assert_eq!([id_of("one", &found), super::id_of("one", &found, true)], [Ok(1), Ok(1)]);
        assert!(matches!(id_of("gone", &found), Err(Failure::Usage(_))));
        assert_eq!(super::id_of("gone", &found, true), Ok(3));
    }

    #[test]
    fn only_the_word_for_the_member_is_replaced() {
        for (line, word, expected) in [
            ("transfer-leader --to=b --json", "b", "transfer-leader --to=7 --json"),
            ("member remove --token-file b b", "b", "member remove --token-file b 7"),
            ("member promote e", "e", "member promote 7"),
            ("member replace member", "member", "member replace 7"),
            ("drain drain --cancel", "drain", "drain 7 --cancel"),
            ("discard --node b 3", "b", "discard --node 7 3"),
            (
                "groups move 3 --from 7 --token-file b --to b",
                "b",
                "groups move 3 --from 7 --token-file b --to 7",
            ),
            ("health --can-stop b --wait 5", "b", "health --can-stop 7 --wait 5"),
            ("rebuild-state 3 --node b", "b", "rebuild-state 3 --node 7"),
            ("groups move 3 --leader b", "b", "groups move 3 --leader 7"),
        ] {
            let changed = replace_with_id(&lenient(&command()), &words(line), word, 7);
            assert_eq!(changed, Some(words(expected)));
            command().try_get_matches_from(words(expected)).unwrap();
        }
    }

    #[tokio::test]
    async fn digits_are_left_to_the_parser_and_nobody_is_asked() {
        for line in
            ["member remove 10", "drain 0", "drain 99999999999999999999", "status", "--help", "nonsense"]
        {
            assert_eq!(with_ids(&command(), words(line)).await, Ok(words(line)));
        }
    }

    #[test]
    fn any_id_is_found_by_its_hexadecimal_form_and_no_other_is() {
        let mut state = 1_u64;
        for shift in (0..64).cycle().take(640) {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let id = state >> shift;
            let found = [node(id, id, &[(id, "")])];
            for word in [format!("{id:x}"), format!("0x{id:016X}")] {
                assert_eq!(id_of(&word, &found), Ok(id));
            }
            assert!(id_of(&format!("0x{:x}", id ^ 1), &found).is_err());
        }
    }
}
