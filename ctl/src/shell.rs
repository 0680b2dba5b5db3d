//! Quotes the arguments of commands that are printed for an operator to copy.

/// Quotes `path` for a shell, if it needs quoting.
pub fn for_a_shell(path: &str) -> String {
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "/._-+,:@%".contains(c));
    if !path.is_empty() && is_plain {
        return path.to_owned();
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        for (path, word) in
            [("d/1", "d/1"), ("my data", "'my data'"), ("it's", r"'it'\''s'"), ("$(x)", "'$(x)'")]
        {
            assert_eq!(for_a_shell(path), word);
        }
    }
}
