//! Go-style flags, for programs that are drop-in replacements for a Go program.

use std::ffi::{OsStr, OsString};

/// Converts `-name` and `-name=value` into the form with two dashes that clap expects.
///
/// `long_name` is called with the name in each argument that begins with a dash, and returns the long flag
/// that it stands for. If it returns `None`, the argument is unchanged: it may be a short flag or a negative
/// number.
pub fn with_two_dashes(
    arguments: impl IntoIterator<Item: Into<OsString>>,
    long_name: impl Fn(&str) -> Option<&str>,
) -> Vec<OsString> {
    let arguments = arguments.into_iter().map(Into::into);
    arguments.map(|argument| long_form(&argument, &long_name).unwrap_or(argument)).collect()
}

fn long_form(argument: &OsStr, long_name: &dyn Fn(&str) -> Option<&str>) -> Option<OsString> {
    let text = argument.to_str()?.strip_prefix('-')?.trim_start_matches('-');
    let (name, value) = text.split_at(text.find('=').unwrap_or(text.len()));
    Some(format!("--{}{value}", long_name(name)?).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(argument: &str) -> OsString {
        with_two_dashes([argument], |name| ["id", "old-id"].contains(&name).then_some("id")).remove(0)
    }

    #[test]
    fn only_the_name_of_a_flag_changes_and_its_value_stays() {
        for argument in ["id", "-h", "-1", "-", "--", "-idle", "-other=id"] {
            assert_eq!(converted(argument), argument);
        }
        let mut state = 1_u64;
        for length in (0..8).cycle().take(400) {
            let mut piece = || {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                ["-", "=", "id", "ö"][(state >> 62) as usize]
            };
            let value: String = (0..length).map(|_| piece()).collect();
            for flag in ["-id", "--id", "-old-id"] {
                assert_eq!(converted(&format!("{flag}={value}")), format!("--id={value}").as_str());
            }
        }
    }
}
