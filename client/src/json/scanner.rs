//! Recognizes canonical JSON in one pass, without building a value.
//!
//! It accepts only text that any `Json` would accept and store unchanged. It also rejects some rare canonical text, such as names with
//! escapes. The caller then parses that in full.

use super::checked::RESERVED_NAME;

/// The limit for a client's text.
const MAX_DEPTH: usize = 127;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    WithoutFloats,
    WithFloats,
}

/// `None` unless `text` is certainly canonical.
pub(super) fn scan(text: &str) -> Option<Form> {
    let mut scanner = Scanner { rest: text.as_bytes(), form: Form::WithoutFloats };
    scanner.value(MAX_DEPTH)?;
    scanner.rest.is_empty().then_some(scanner.form)
}

/// Each method consumes what it is named after, or returns `None`.
struct Scanner<'a> {
    rest: &'a [u8],
    form: Form,
}

impl<'a> Scanner<'a> {
    fn literal(&mut self, expected: &[u8]) -> Option<()> {
        self.rest = self.rest.strip_prefix(expected)?;
        Some(())
    }

    fn value(&mut self, levels_left: usize) -> Option<()> {
        match self.rest.first()? {
            b'{' => self.object(levels_left.checked_sub(1)?),
            b'[' => self.array(levels_left.checked_sub(1)?),
            b'"' => self.string().map(drop),
            b't' => self.literal(b"true"),
            b'f' => self.literal(b"false"),
            b'n' => self.literal(b"null"),
            _ => self.number(),
        }
    }

    fn array(&mut self, levels_left: usize) -> Option<()> {
        self.literal(b"[")?;
        if self.literal(b"]").is_some() {
            return Some(());
        }
        loop {
            self.value(levels_left)?;
            if self.literal(b",").is_none() {
                return self.literal(b"]");
            }
        }
    }

    fn object(&mut self, levels_left: usize) -> Option<()> {
        self.literal(b"{")?;
        if self.literal(b"}").is_some() {
            return Some(());
        }
        let mut last_name = None;
        loop {
            let name = self.string()?;
            // Escaped names do not sort like their text.
            if name.contains(&b'\\') || name == RESERVED_NAME.as_bytes() || last_name >= Some(name) {
                return None;
            }
            last_name = Some(name);
            self.literal(b":")?;
            self.value(levels_left)?;
            if self.literal(b",").is_none() {
                return self.literal(b"}");
            }
        }
    }

    /// Returns the text between the quotes.
    fn string(&mut self) -> Option<&'a [u8]> {
        self.literal(b"\"")?;
        let content = self.rest;
        loop {
            let plain_bytes = self.rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20))?;
            match &self.rest[plain_bytes..] {
                [b'"', rest @ ..] => {
                    self.rest = rest;
                    return Some(&content[..content.len() - rest.len() - 1]);
                }
                [b'\\', b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', rest @ ..] => self.rest = rest,
                _ => return None,
            }
        }
    }

    fn number(&mut self) -> Option<()> {
        let length =
            self.rest.iter().take_while(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.' | b'e')).count();
        let (number, rest) = self.rest.split_at(length);
        self.rest = rest;
        let text = str::from_utf8(number).ok()?;
        let is_canonical = match number {
            _ if number.contains(&b'e') => {
                self.form = Form::WithFloats;
                text.parse::<f64>().is_ok_and(|float| format!("{float:e}") == text)
            }
            [b'0'] => true,
            [b'1'..=b'9', ..] => text.parse::<u64>().is_ok(),
            [b'-', b'1'..=b'9', ..] => text.parse::<i64>().is_ok(),
            _ => false,
        };
        is_canonical.then_some(())
    }
}
