//! Visits all rows of all tables in resumable steps. This is for the library, not for applications.
//!
//! A position is the kind of a table, the length of its name, that name, and a stored key. It means the same in every view.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use crate::error::Error;
use crate::span::{Direction, Span};
use crate::table::{Kind, Name, split_key};
use crate::view::View;

/// A row, as [`View::visit_rows`] passes it.
#[derive(Debug)]
pub struct VisitedRow<'a> {
    /// The name of its table.
    pub table: &'a str,
    /// What the row is to its group.
    pub standing: RowStanding,
    /// Empty unless the table is slotted.
    pub routing_key: &'a [u8],
    /// The application's key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The size of the stored key and the value.
    pub bytes: u64,
}

/// What a row is to its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RowStanding {
    /// It is part of the data that the group serves.
    Served,
    /// Its slot is arriving or leaving, so another group may have the row too.
    Moving,
    /// It describes this replica.
    Local,
}

#[doc(hidden)]
impl View {
    /// Calls `visit` for each row from `position` on. If `visit` breaks, this returns the position of that row. An empty
    /// position is the beginning, and so is an invalid one.
    ///
    /// # Errors
    /// If a read or `visit` fails.
    pub fn visit_rows<E: From<Error>>(
        &self,
        position: &[u8],
        mut visit: impl FnMut(&VisitedRow<'_>) -> Result<ControlFlow<()>, E>,
    ) -> Result<Option<Vec<u8>>, E> {
        let start = Position::decode(position).unwrap_or_default();
        for name in self.0.names() {
            let span = match start.compare_table(name) {
                Ordering::Less => Span::ALL,
                Ordering::Equal => Span { from: start.stored_key.to_vec(), ..Span::ALL },
                Ordering::Greater => continue,
            };
            for row in self.0.scan(name, span, Direction::Up) {
                let row = row?;
                if visit(&self.describe_row(name, row.key(), row.value()))?.is_break() {
                    return Ok(Some(Position::encode(name, row.key())));
                }
            }
        }
        Ok(None)
    }

    fn describe_row<'a>(&self, name: Name<'a>, stored_key: &'a [u8], value: &'a [u8]) -> VisitedRow<'a> {
        let mut row = VisitedRow {
            table: name.1,
            standing: RowStanding::Served,
            routing_key: &[],
            key: stored_key,
            value,
            bytes: (stored_key.len() + value.len()) as u64,
        };
        match name.0 {
            Kind::Plain => {}
            Kind::Local => row.standing = RowStanding::Local,
            Kind::Slotted => {
                if let Some((routing_key, key)) = split_key(stored_key) {
                    row.routing_key = routing_key;
                    row.key = key;
                }
                if !self.serves(stored_key.first_chunk().copied().map(u16::from_be_bytes)) {
                    row.standing = RowStanding::Moving;
                }
            }
        }
        row
    }
}

#[derive(Default)]
struct Position<'a> {
    kind: u8,
    table: &'a [u8],
    stored_key: &'a [u8],
}

impl<'a> Position<'a> {
    fn encode(Name(kind, table): Name<'_>, stored_key: &[u8]) -> Vec<u8> {
        [&[kind as u8, table.len() as u8][..], table.as_bytes(), stored_key].concat()
    }

    fn decode(bytes: &'a [u8]) -> Option<Self> {
        let (&[kind, length], rest) = bytes.split_first_chunk::<2>()?;
        let (table, stored_key) = rest.split_at_checked(usize::from(length))?;
        Some(Self { kind, table, stored_key })
    }

    /// Agrees with the order of [`Name`].
    fn compare_table(&self, Name(kind, table): Name<'_>) -> Ordering {
        self.kind.cmp(&(kind as u8)).then_with(|| self.table.cmp(table.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use openraft_adapters::slots::slot_of;
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;
    use crate::{Pool, Store, Table};

    /// Visits one row, and returns it with the position of the next.
    fn one_row(view: &View, position: &[u8]) -> (Option<String>, Option<Vec<u8>>) {
        let mut found = None;
        let next = view.visit_rows(position, |row| {
            if found.is_some() {
                return Ok::<_, Error>(ControlFlow::Break(()));
            }
            let routing_key = row.routing_key.escape_ascii();
            found =
                Some(format!("{:?} {} {routing_key}/{}", row.standing, row.table, row.key.escape_ascii()));
            Ok(ControlFlow::Continue(()))
        });
        (found, next.unwrap())
    }

    #[test]
    fn steps_visit_each_row_once_and_no_position_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path(), &Pool::new(1 << 20), 1 << 20).unwrap();
        let written = store.write(|tables| {
            tables.put(Table::local("z"), "own", "");
            tables.put(Table::new("a"), "", "");
            tables.put(Table::new("a"), "z", "");
            tables.put(Table::new("ab"), "a", "");
            tables.put(Table::slotted("a").of("here"), "k", "");
            tables.put(Table::slotted("b").of("gone"), "k", "");
            Ok::<_, Error>(())
        });
        written.unwrap();
        let slot = slot_of(b"here");
        let view = store.view().limited_to(Some((slot..=slot).into()));

        let mut rows = Vec::new();
        let mut position = Some(Vec::new());
        while let Some(from) = position {
            let (row, next) = one_row(&view, &from);
            rows.extend(row);
            position = next;
        }
        let expected = [
            "Local z /own",
            "Served a /",
            "Served a /z",
            "Served ab /a",
            "Served a here/k",
            "Moving b gone/k",
        ];
        assert_eq!(rows, expected);

        let mut rng = SmallRng::seed_from_u64(1);
        let alphabet = b"lps\0\x01\x02ab\xff";
        for _ in 0..2_000 {
            let length = rng.random_range(0..6);
            let position: Vec<u8> =
                (0..length).map(|_| alphabet[rng.random_range(0..alphabet.len())]).collect();
            one_row(&view, &position);
        }
    }
}
