//! Flags in the manner of Go, for programs that stand in for one written in that language.

use std::ffi::OsString;

/// Turns `-name` and `-name=value` into the form with two dashes, which clap takes.
///
/// `long_name` gets the name in each argument that begins with a dash, and returns that of the flag which is meant. With
/// `None`, the argument stays as it is: it may be a short flag or a negative number.
pub fn with_two_dashes(
    arguments: impl IntoIterator<Item: Into<OsString>>,
    long_name: impl Fn(&str) -> Option<&str>,
) -> Vec<OsString> {
    let converted = |argument: &OsString| {
        let text = argument.to_str()?.strip_prefix('-')?.trim_start_matches('-');
        let (name, value) = text.split_at(text.find('=').unwrap_or(text.len()));
        Some(format!("--{}{value}", long_name(name)?).into())
    };
    arguments.into_iter().map(Into::into).map(|argument| converted(&argument).unwrap_or(argument)).collect()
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
