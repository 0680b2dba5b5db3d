//! All defects compiled at once: each in a twin of the function that it changes, chosen when a program
//! starts.
//!
//! A build for each defect would take hours. So each function with defects gets a *twin* for each of them: a
//! copy with that defect. The original reads the number of the active defect from the environment, and calls
//! its twin. A function that cannot call one, such as a trait's method, has the twin's body in itself. A defect outside of
//! all functions is [built alone](Woven::numbers).

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

use super::defect::{Defect, Edit, read};

/// The environment variable with the number of the active defect.
pub const IN_FORCE: &str = "OPENRAFT_PLANTED_DEFECT";

/// The file that gets `is_planted`, which reads that variable, and the path by which each crate calls it.
const HOME: &str = "engine/src/lib.rs";
const CRATES: &[(&str, &str)] = &[
    ("engine/", "crate"),
    ("adapters/", "openraft_engine"),
    ("replication/", "openraft_adapters::engine"),
    ("openraft-core/", "openraft_engine"),
    ("multi-raft/", "openraft_engine"),
    ("log-store/", "openraft_adapters::engine"),
    ("storage-sled/", "openraft_adapters::engine"),
    ("tables/", "openraft_adapters::engine"),
    ("network-http/", "openraft_engine"),
    ("client/", "openraft_engine"),
    ("node/", "openraft_engine"),
    ("raft-meta/", "openraft_node::engine"),
];

/// Sources in which defects have their twins.
#[derive(Clone, Debug, Default)]
pub struct Woven {
    /// The files that differ from the workspace, with their content.
    pub files: BTreeMap<String, String>,
    /// The numbers of the defects that have twins; those without are planted by changing the file, and built
    /// alone.
    pub numbers: BTreeMap<String, u32>,
}

/// A function of a file.
#[derive(Clone, Debug)]
struct Function {
    /// Its text, up to the line behind its last brace.
    span: Range<usize>,
    name: String,
    /// Where its parameters end, and its body begins.
    body: usize,
    /// The text before and after the name in a call that passes on its parameters. `None` if there can be no
    /// such call.
    call: Option<(String, String)>,
}

/// Gives every defect a twin of each function that it changes, as far as it can.
///
/// # Errors
/// If a change does not apply, or a file cannot be read.
pub fn weave<'a>(root: &Path, defects: impl Iterator<Item = &'a Defect>) -> Result<Woven, String> {
    let mut woven = Woven::default();
    // The twins, by file and by the position of their function.
    let mut twins: BTreeMap<String, BTreeMap<usize, Vec<(u32, String)>>> = BTreeMap::new();
    let mut texts: BTreeMap<String, String> = BTreeMap::new();
    for (number, defect) in (1..).zip(defects) {
        defect.changed_files(root)?;
        for edit in &defect.edits {
            if !texts.contains_key(&edit.file) {
                texts.insert(edit.file.clone(), read(&root.join(&edit.file))?);
            }
        }
        let Some(changed) = changed_functions(&defect.edits, &texts) else { continue };
        for ((file, begin), text) in changed {
            twins.entry(file).or_default().entry(begin).or_default().push((number, text));
        }
        woven.numbers.insert(defect.name.clone(), number);
    }
    for (file, twins) in twins {
        let text = with_twins(&file, &texts[&file], &twins);
        woven.files.insert(file, text);
    }
    let home = match woven.files.remove(HOME) {
        Some(text) => text,
        None => read(&root.join(HOME))?,
    };
    woven.files.insert(HOME.to_owned(), format!("{home}{}", asks()));
    Ok(woven)
}

/// The edited functions, by file and position. `None` if an edit is in no function's body.
fn changed_functions(
    edits: &[Edit],
    texts: &BTreeMap<String, String>,
) -> Option<BTreeMap<(String, usize), String>> {
    let mut changed = BTreeMap::new();
    for edit in edits {
        let text = &texts[&edit.file];
        let at = text.find(&edit.find)?;
        let function = functions(text)
            .into_iter()
            .rfind(|function| function.span.start <= at && at + edit.find.len() <= function.span.end)?;
        if function.call.is_none() && at < function.body {
            return None;
        }
        let own = changed
            .entry((edit.file.clone(), function.span.start))
            .or_insert_with(|| text[function.span.clone()].to_owned());
        *own = own.replacen(&edit.find, &edit.put, 1);
    }
    Some(changed)
}

/// The file with each twin after its function, which calls the twin if that defect is active.
fn with_twins(file: &str, text: &str, twins: &BTreeMap<usize, Vec<(u32, String)>>) -> String {
    let path =
        CRATES.iter().find(|(directory, _)| file.starts_with(directory)).map_or("crate", |(_, path)| path);
    let (mut woven, mut done) = (String::new(), 0);
    for function in functions(text) {
        let Some(twins) = twins.get(&function.span.start) else { continue };
        woven.push_str(&text[done..function.span.start]);
        // A function that reads the environment cannot be `const`.
        woven.push_str(&text[function.span.start..function.body].replacen("const fn ", "fn ", 1));
        for (number, twin) in twins {
            let result = match &function.call {
                Some((before, after)) => format!("{before}{}{after}", twin_name(&function.name, *number)),
                None => format!("{{{}", &twin[function.body - function.span.start..]),
            };
            woven.push_str(&format!("\nif {path}::is_planted({number}) {{ return {result}; }}"));
        }
        woven.push_str(&text[function.body..function.span.end]);
        for (number, twin) in twins.iter().filter(|_| function.call.is_some()) {
            let name = twin_name(&function.name, *number);
            let head = format!("fn {}", function.name);
            woven.push_str(&twin.replacen("const fn ", "fn ", 1).replacen(&head, &format!("fn {name}"), 1));
        }
        done = function.span.end;
    }
    woven.push_str(&text[done..]);
    woven
}

fn twin_name(name: &str, number: u32) -> String {
    format!("{name}_planted_{number}")
}

/// The source of `is_planted`, which the other functions call to ask whether a defect is active.
fn asks() -> String {
    format!(
        "
/// Whether the defect of that number is in force.
pub fn is_planted(number: u32) -> bool {{
    static IN_FORCE: std::sync::OnceLock<u32> = std::sync::OnceLock::new();
    let stated = || std::env::var(\"{IN_FORCE}\").ok()?.parse().ok();
    *IN_FORCE.get_or_init(|| stated().unwrap_or(0)) == number
}}
"
    )
}

/// Finds the functions in source that rustfmt has formatted. A function ends at the first closing brace with
/// the indentation of its first line.
fn functions(text: &str) -> Vec<Function> {
    let mut functions = Vec::new();
    let mut of_a_trait = false;
    let mut begin = 0;
    for line in text.split_inclusive('\n') {
        if line.starts_with("impl") {
            let head = &text[begin..];
            of_a_trait = head[..head.find('{').unwrap_or(head.len())].contains(" for ");
        } else if line.starts_with('}') {
            of_a_trait = false;
        }
        if let Some(mut function) = function_at(text, begin, line) {
            if of_a_trait {
                function.call = None;
            }
            functions.push(function);
        }
        begin += line.len();
    }
    functions
}

fn function_at(text: &str, begin: usize, line: &str) -> Option<Function> {
    let head = line.trim_start();
    let indent = line.len() - head.len();
    let (before, after) = head.split_once("fn ")?;
    let is_qualifier =
        |word: &str| word.starts_with("pub") || word.ends_with(')') || word == "const" || word == "async";
    let is_head = before.split_whitespace().all(is_qualifier);
    if !is_head {
        return None;
    }
    let name: String = after.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    let rest = &text[begin..];
    let close = format!("\n{}}}\n", &line[..indent]);
    let end = rest.find(&close)? + close.len();
    // Behind a `where` the brace stands on a line of its own.
    let own_line = format!("\n{}{{\n", &line[..indent]);
    let opens =
        [" {\n", &own_line].iter().filter_map(|brace| Some(rest.find(brace)? + brace.len() - 1)).min();
    let body = opens?;
    let awaits = if before.contains("async") { ".await" } else { "" };
    let call = call(&rest[indent + before.len() + "fn ".len() + name.len()..], awaits, indent > 0);
    Some(Function { span: begin..begin + end, name, body: begin + body, call })
}

/// The text before and after the name in a call that passes on the parameters of `signature`.
fn call(signature: &str, awaits: &str, in_impl: bool) -> Option<(String, String)> {
    let (mut depth, mut parts, mut part, mut last) = (0, Vec::new(), String::new(), ' ');
    let mut inside = false;
    for c in signature.chars() {
        match c {
            '(' if depth == 0 => inside = true,
            ')' if depth == 1 && inside => break,
            ',' if depth == 1 && inside => parts.push(std::mem::take(&mut part)),
            _ if inside => part.push(c),
            _ => {}
        }
        match c {
            '(' | '[' | '<' => depth += 1,
            ')' | ']' => depth -= 1,
            '>' if last != '-' => depth -= 1,
            _ => {}
        }
        last = c;
    }
    parts.push(part);
    let (mut of_self, mut names) = (false, Vec::new());
    for part in parts.iter().map(|part| part.trim()).filter(|part| !part.is_empty()) {
        if part.split(['&', ' ']).next_back() == Some("self") {
            of_self = true;
            continue;
        }
        let name = part.split_once(':')?.0.trim_start_matches("mut ");
        if !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            return None;
        }
        names.push(name.to_owned());
    }
    let before = match (of_self, in_impl) {
        (true, _) => "self.",
        (false, true) => "Self::",
        (false, false) => "",
    };
    Some((before.to_owned(), format!("({}){awaits}", names.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "\
impl<T> Set<T> {
    /// Doc.
    pub(super) fn most(&mut self, mut n: usize, of: impl Fn(&T) -> Option<u64>) -> usize
    where
        T: Ord,
    {
        n / 2 + 1
    }

    fn new(n: usize) -> Self {
        Self(n)
    }
}

impl<T> Default for Set<T> {
    fn default() -> Self {
        Self(0)
    }
}

pub const fn free((a, b): (u64, u64)) -> u64 {
    a + b
}
";

    fn woven(find: &str, put: &str) -> Option<String> {
        let edit = Edit { file: "engine/a.rs".to_owned(), find: find.to_owned(), put: put.to_owned() };
        let texts = BTreeMap::from([(edit.file.clone(), SOURCE.to_owned())]);
        let changed = changed_functions(&[edit], &texts)?;
        let twins = changed.into_iter().map(|((_, begin), text)| (begin, vec![(7, text)])).collect();
        Some(with_twins("engine/a.rs", SOURCE, &twins))
    }

    #[test]
    fn a_function_chooses_between_itself_and_its_twin() {
        let text = woven("n / 2 + 1", "n / 2").expect("it can have a twin");
        assert!(
            text.contains(
                "if crate::is_planted(7) { return self.most_planted_7(n, of); }\n        n / 2 + 1\n"
            )
        );
        assert!(text.contains("pub(super) fn most_planted_7(&mut self, mut n: usize"), "{text}");
        assert!(text.contains("    {\n        n / 2\n    }\n\n    fn new"), "{text}");
        let text = woven("Self(n)", "Self(n + 1)").expect("it can have a twin");
        assert!(text.contains("{ return Self::new_planted_7(n); }\n        Self(n)\n"), "{text}");
    }

    #[test]
    fn what_cannot_call_a_twin_has_its_body() {
        let text = woven("Self(0)", "Self(1)").expect("a method of a trait");
        assert!(
            text.contains("{ return {\n        Self(1)\n    }\n; }\n        Self(0)\n    }\n}"),
            "{text}"
        );
        let text = woven("a + b", "a - b").expect("a parameter without a name");
        assert!(text.contains("{ return {\n    a - b\n}\n; }\n    a + b\n"), "{text}");
        assert_eq!(woven("/// Doc.", ""), None, "no function");
    }
}
