//! Escapes text that a client may have chosen, so that it cannot steer a terminal or forge a line of a log.

use std::fmt;

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Escapes the characters that could steer a terminal, or forge a line of a log.
#[doc(hidden)]
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for letter in text.chars() {
        // Also escape the Unicode line separators and the characters that change the text direction.
        if letter.is_control() || matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            shown.extend(letter.escape_default());
        } else {
            shown.push(letter);
        }
    }
    shown
}

/// Formats the message and the fields of a text log line, and makes them [`printable`].
pub(crate) struct PrintableFields;

impl<'writer> FormatFields<'writer> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable(&text))
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::mpsc::{Sender, channel};

    use super::*;

    struct Log(Sender<Vec<u8>>);

    impl Write for Log {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            self.0.send(line.to_vec()).unwrap();
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn an_event_is_one_line_whatever_its_message_and_fields_contain() {
        let (sender, written) = channel();
        let builder = tracing_subscriber::fmt().with_ansi(false).fmt_fields(PrintableFields);
        let subscriber = builder.with_writer(move || Log(sender.clone())).finish();
        let key = "a\x1b[2J\nforged\u{202e}";

        tracing::subscriber::with_default(subscriber, || {
            let _span = tracing::info_span!("request", %key).entered();
            tracing::warn!(%key, "cannot read {key}");
        });

        let log = String::from_utf8(written.try_iter().flatten().collect()).unwrap();
        let line = log.strip_suffix('\n').unwrap();
        assert_eq!(printable(line), line);
        assert_eq!(line.matches(r"\nforged").count(), 3, "{line}");
    }
}
