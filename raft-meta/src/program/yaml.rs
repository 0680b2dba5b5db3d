//! Reads YAML 1.1 into a tree of bounded size. The parser is a port of libyaml, like etcd's, so both accept
//! the same files.

use std::collections::BTreeMap;

use libyaml_safer::{EventData, Parser, ScalarStyle};

/// The maximum size of the tree, with all aliases expanded.
const MAX_BYTES: usize = 4 << 20;
const BYTES_PER_NODE: usize = 64;
const MAX_DEPTH: usize = 8;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Yaml {
    /// A scalar without quotes, whose type depends on its text.
    Plain(String),
    Text(String),
    List(Vec<Yaml>),
    /// Of a repeated key, only the last entry is kept.
    Map(Vec<(Yaml, Yaml)>),
}

/// The first document, if there is one.
pub(super) fn parse(text: &str) -> Result<Option<Yaml>, String> {
    parse_strictly(text).or_else(|error| parse_strictly(&without_yaml_1_2(text)).map_err(|_| error))
}

/// Release 0.4.0 read YAML 1.2, which allows tabs in empty lines and before comments, and nearly any
/// character in an anchor.
fn without_yaml_1_2(text: &str) -> String {
    text.lines().map(line_for_yaml_1_1).collect::<Vec<_>>().join("\n")
}

/// Empties blank lines and comment lines, and sanitizes the anchors in others.
fn line_for_yaml_1_1(line: &str) -> String {
    match line.trim_start().chars().next() {
        None | Some('#') => String::new(),
        Some(_) => line.split_inclusive([' ', '[']).map(sanitize_anchor).collect(),
    }
}

/// If `word` is an anchor or an alias, replaces the characters that YAML 1.1 forbids in its name.
fn sanitize_anchor(word: &str) -> String {
    match word.split_at_checked(1) {
        Some((sign @ ("&" | "*"), name)) => {
            sign.to_owned()
                + &name.replace(
                    |letter: char| !letter.is_ascii_alphanumeric() && !"-,[]{} ".contains(letter),
                    "_",
                )
        }
        _ => word.to_owned(),
    }
}

fn parse_strictly(text: &str) -> Result<Option<Yaml>, String> {
    // The parser panics at some unterminated last lines, and at a tag that a comma follows.
    let text = format!("{text}\n");
    let parsed = std::panic::catch_unwind(|| {
        let mut parser = Parser::new();
        parser.set_input(text.as_bytes());
        Reader { parser, anchors: BTreeMap::new(), bytes: 0 }.node(0)
    });
    parsed.unwrap_or_else(|_| Err("it cannot be parsed: does a comma follow a tag?".to_owned()))
}

struct Reader<'a> {
    parser: Parser<&'a [u8]>,
    /// The anchored nodes, each with its size.
    anchors: BTreeMap<String, (Yaml, usize)>,
    bytes: usize,
}

impl Reader<'_> {
    /// `None` at the end of a list, a map or the file.
    fn node(&mut self, depth: usize) -> Result<Option<Yaml>, String> {
        let before = self.bytes;
        let (anchor, node) = match self.parser.parse().map_err(|error| error.to_string())?.data {
            EventData::StreamStart { .. } | EventData::DocumentStart { .. } => return self.node(depth),
            EventData::Alias { anchor } => {
                let known = self
                    .anchors
                    .get(&anchor)
                    .ok_or_else(|| format!("the anchor &{anchor} is not defined"))?;
                let (node, bytes) = known.clone();
                self.count(bytes)?;
                return if depth + node.depth() > MAX_DEPTH { Err(too_deep()) } else { Ok(Some(node)) };
            }
            EventData::Scalar { anchor, tag, value, style, .. } => {
                self.count(value.len())?;
                let is_plain = style == ScalarStyle::Plain && tag.is_none_or(|tag| !tag.ends_with(":str"));
                (anchor, if is_plain { Yaml::Plain(value) } else { Yaml::Text(value) })
            }
            EventData::SequenceStart { anchor, .. } => (anchor, Yaml::List(self.items(depth)?)),
            EventData::MappingStart { anchor, .. } => (anchor, map_of(self.items(depth)?)),
            _ => return Ok(None),
        };
        self.count(BYTES_PER_NODE)?;
        if let Some(name) = anchor {
            self.anchors.insert(name, (node.clone(), self.bytes - before));
        }
        Ok(Some(node))
    }

    fn items(&mut self, depth: usize) -> Result<Vec<Yaml>, String> {
        if depth == MAX_DEPTH {
            return Err(too_deep());
        }
        std::iter::from_fn(|| self.node(depth + 1).transpose()).collect()
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.bytes += bytes;
        match self.bytes > MAX_BYTES {
            true => Err("it has too many values once its aliases are expanded".to_owned()),
            false => Ok(()),
        }
    }
}

fn too_deep() -> String {
    format!("it has more than {MAX_DEPTH} levels of nesting")
}

/// `items` alternates between keys and values.
fn map_of(mut items: Vec<Yaml>) -> Yaml {
    let mut seen = std::collections::BTreeSet::new();
    let mut entries = Vec::new();
    while let Some((value, key)) = items.pop().zip(items.pop()) {
        if key.scalar().is_none_or(|name| name == "<<" || seen.insert(name.to_owned())) {
            entries.push((key, value));
        }
    }
    entries.reverse();
    Yaml::Map(entries)
}

impl Yaml {
    fn depth(&self) -> usize {
        match self {
            Self::Plain(_) | Self::Text(_) => 0,
            Self::List(items) => 1 + items.iter().map(Self::depth).max().unwrap_or(0),
            Self::Map(entries) => {
                1 + entries.iter().map(|(key, value)| key.depth().max(value.depth())).max().unwrap_or(0)
            }
        }
    }

    /// The text of a scalar, as it is written.
    pub(super) fn scalar(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::Text(text) => Some(text),
            _ => None,
        }
    }

    pub(super) fn is_null(&self) -> bool {
        matches!(self, Self::Plain(text) if ["", "~", "null", "Null", "NULL"].contains(&&**text))
    }

    pub(super) fn is_false(&self) -> bool {
        matches!(self, Self::Plain(text) if ["false", "no", "off"].contains(&&*text.to_lowercase()))
    }

    /// Parses an integer as Go does: underscores are allowed, a leading zero means octal, and a float without a
    /// fraction counts.
    pub(super) fn integer(&self) -> Option<i64> {
        let Self::Plain(text) = self else { return None };
        if !text.starts_with(|first: char| first.is_ascii_digit() || "+-.".contains(first)) {
            return None;
        }
        let text = text.replace('_', "");
        let (sign, digits) =
            text.strip_prefix('-').map_or((1, text.trim_start_matches('+')), |digits| (-1, digits));
        let prefixed =
            [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)].into_iter().find_map(|(prefix, radix)| {
                i64::try_from(u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok()?).ok()
            });
        if let Some(number) = prefixed {
            return Some(sign * number);
        }
        let float: f64 = text.parse().ok()?;
        (float.fract() == 0.0 && float.abs() < 9e18).then_some(float as i64)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn numbers_are_read_as_in_go() {
        let of = |text: &str| Yaml::Plain(text.to_owned()).integer();
        assert_eq!(["1_000", "1e3", "01750", "0x3e8", "+1000", "1000.0"].map(of), [Some(1_000); 6]);
        assert_eq!(
            ["0", "-1", "089", "1.5", "_1", "1h", "inf", "1e99"].map(of)[..3],
            [Some(0), Some(-1), Some(89)]
        );
        assert_eq!(["1.5", "_1", "1h", "inf", "1e99"].map(of), [None; 5]);
    }

    #[test]
    fn aliases_can_make_the_tree_neither_large_nor_deep() {
        let chain = |list: &str| {
            (1..40).fold("a0: &a0 x".to_owned(), |text, at| {
                format!("{text}\na{at}: &a{at} [{}]", list.replace('*', &format!("*a{}", at - 1)))
            })
        };
        assert!(parse(&chain("*, *, *, *, *, *, *, *, *")).unwrap_err().contains("aliases"));
        assert!(parse(&chain("*")).unwrap_err().contains("nesting"));
    }

    #[test]
    fn any_text_is_read_within_the_limits_or_refused_with_a_reason() {
        let pieces = "a|: |:|\n|  |\t|- |[|]|{|}|,|&a|*a|!|!!str|!<|%|%YAML 1.1|%TAG |---|...|'|\"|\\|\\u|\\x1|>|+|1|#|? |<<|é|\r|\u{85}|\u{feff}";
        let pieces: Vec<_> = pieces.split('|').chain(["|"]).collect();
        for seed in 0..30_000 {
            let random = &mut SmallRng::seed_from_u64(seed);
            let text: String =
                (0..random.random_range(1..12)).map(|_| *pieces.choose(random).unwrap()).collect();
            match parse(&text) {
                Ok(tree) => assert!(tree.is_none_or(|tree| tree.depth() <= MAX_DEPTH), "{text:?}"),
                Err(reason) => assert!(!reason.contains("comma follow") || text.contains(','), "{text:?}"),
            }
        }
    }
}
