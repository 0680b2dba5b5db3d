//! Finds a small part of a history that already shows that no order of its operations explains the answers.
//!
//! There are three ways to leave operations out. With each of them, if the whole history had an order, the
//! part would have one too. So if the part has none, neither has the whole.
//! - Keep the beginning, up to a point in time. Operations that were called later are left out. Those that
//!   returned later may not have taken effect yet, so their outcome becomes unknown.
//! - Keep the end, from a point in time on. The register may have had any value before. The outcome of
//!   operations that were called before and returned later becomes unknown.
//! - Leave out single operations, together with all that need the values which they stored.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::operation::{Op, Operation, Outcome};
use super::register::{Register, Start, UnstoredValues};
use super::search::{Verdict, search};

/// A part of the history of one register.
#[derive(Debug)]
pub(super) struct Part<'a> {
    /// The operations, in the order of their calls.
    pub(super) operations: Vec<&'a Operation>,
    /// Whether the register may have had any value before them. Otherwise the key was absent.
    pub(super) anything_before: bool,
}

/// The limit for the work of all searches together. When it is reached, the part that was found by then is
/// the result.
const EFFORT: u64 = 50_000_000;

/// The first part that is tried spans this many returns before and after a point in time. Each further part
/// spans twice as many.
const AROUND: usize = 8;

/// Returns a small part of `operations` that has no order. Searches near the time `at` first. If it finds
/// nothing there, it reduces the whole history, but only if the `verdict` of its search is that it has no
/// order.
pub(super) fn shrink<'a>(operations: &[&'a Operation], at: u64, verdict: Verdict) -> Option<Part<'a>> {
    let mut shrinker = Shrinker { effort: EFFORT, stored_again: stored_again(operations) };
    let mut whole: Vec<Piece<'a>> = operations.iter().map(|operation| Piece::whole(operation)).collect();
    whole.sort_by_key(|piece| piece.original.call_ns);
    let unexplained = shrinker.seen_before_it_was_stored(&whole);
    if !unexplained.is_empty() {
        return Some(Part { operations: unexplained, anything_before: false });
    }
    let (pieces, anything_before) = match shrinker.around(&whole, at) {
        Some(pieces) => (pieces, true),
        None if verdict == Verdict::Impossible => (whole.clone(), false),
        None => return None,
    };
    let pieces = shrinker.shortest_beginning(pieces, anything_before);
    let (pieces, mut anything_before) = shrinker.shortest_end(pieces, anything_before);
    let mut pieces = shrinker.fewest(pieces, anything_before);
    if anything_before && let Some(more) = shrinker.with_sources(&pieces, &whole) {
        (pieces, anything_before) = (more, false);
    }
    // The outcome of some operations was changed to unknown. The result shows them as they were.
    let operations = pieces.iter().map(|piece| piece.original).collect();
    Some(Part { operations, anything_before })
}

/// An operation. In a part of the history, its outcome may have become unknown.
#[derive(Clone, Debug)]
struct Piece<'a> {
    original: &'a Operation,
    left: Cow<'a, Operation>,
}

impl<'a> Piece<'a> {
    fn whole(original: &'a Operation) -> Self {
        Self { original, left: Cow::Borrowed(original) }
    }

    /// The same operation with an unknown outcome. `None` if it then says nothing.
    fn open(&self) -> Option<Self> {
        if self.left.outcome == Outcome::Unknown {
            return Some(self.clone());
        }
        let changes = !matches!(self.left.op, Op::Get) && self.left.outcome != Outcome::Fail;
        let open = || Operation { outcome: Outcome::Unknown, return_ns: None, ..self.original.clone() };
        changes.then(|| Self { original: self.original, left: Cow::Owned(open()) })
    }

    fn returned_before(&self, instant: u64) -> bool {
        self.left.return_ns.is_some_and(|returned| returned < instant)
    }

    /// The value that it stores. `Some(None)`: it deletes the key.
    fn stores(&self) -> Option<Option<&'a str>> {
        match self.original.op {
            _ if self.original.outcome == Outcome::Fail => None,
            Op::Get => None,
            Op::Put | Op::Cas => Some(self.original.value.as_deref()),
            Op::Delete => Some(None),
        }
    }

    /// The value that it read, or that was there if it took effect. `Some(None)`: the key was absent.
    fn sees(&self) -> Option<Option<&'a str>> {
        match (self.original.op, self.original.outcome) {
            (Op::Get, Outcome::Ok) => Some(self.original.read.as_deref()),
            (Op::Cas, Outcome::Fail) => self.original.read.as_deref().map(Some),
            (Op::Cas, _) => Some(self.original.expect.as_deref()),
            _ => None,
        }
    }
}

struct Shrinker<'a> {
    /// How much of [`EFFORT`] is left.
    effort: u64,
    /// The values that several operations store. There should be none. Any other value that a part of the
    /// history stores was not there before that part.
    stored_again: BTreeSet<&'a str>,
}

impl<'a> Shrinker<'a> {
    fn has_no_order(&mut self, pieces: &[Piece<'_>], anything_before: bool) -> bool {
        let operations: Vec<&Operation> = pieces.iter().map(|piece| &*piece.left).collect();
        let starts = if anything_before { self.starts(&operations) } else { vec![Start::Absent] };
        starts.into_iter().all(|start| {
            // The cost of preparing the search.
            let spent = 10 * operations.len() as u64 + 100;
            self.effort = self.effort.saturating_sub(spent);
            let effort = (self.effort / 20).max(1);
            let verdict = search(&Register::new(&operations, start), effort);
            self.effort > 0 && verdict == Verdict::Impossible
        })
    }

    /// The values that the register may have had before `operations`.
    fn starts<'b>(&self, operations: &[&'b Operation]) -> Vec<Start<'b>>
    where
        'a: 'b,
    {
        let unstored = UnstoredValues::new(operations);
        match unstored.seen[..] {
            [] => {
                let named = unstored.perhaps_seen.into_iter().chain(self.stored_again.iter().copied());
                [Start::Absent, Start::Other].into_iter().chain(named.map(Start::Value)).collect()
            }
            [value] => vec![Start::Value(value)],
            // It cannot have had two values at first.
            _ => Vec::new(),
        }
    }

    /// Finds an operation that read a value before it was stored. Returns it, and the operation that stored
    /// the value later, if there is one. Returns nothing if there is no such operation.
    fn seen_before_it_was_stored(&mut self, pieces: &[Piece<'a>]) -> Vec<&'a Operation> {
        let first_stored = first_stored(pieces);
        for piece in pieces {
            let Some(value @ Some(_)) = piece.sees() else { continue };
            let stored = first_stored.get(&value).copied();
            if stored.is_some_and(|stored| !piece.returned_before(stored.original.call_ns)) {
                continue;
            }
            let both: Vec<Piece<'a>> = [Some(piece), stored].into_iter().flatten().cloned().collect();
            if self.has_no_order(&both, false) {
                return both.iter().map(|piece| piece.original).collect();
            }
        }
        Vec::new()
    }

    /// Returns a part around the time `at` that has no order, if there is one.
    fn around(&mut self, whole: &[Piece<'a>], at: u64) -> Option<Vec<Piece<'a>>> {
        let returns = returns(whole);
        let middle = returns.partition_point(|returned| *returned < at);
        let mut near = AROUND;
        while near < returns.len() {
            let (from, until) = (middle.saturating_sub(near), (middle + near).min(returns.len() - 1));
            let part = without_idle(end(&beginning(whole, returns[until]), returns[from]));
            if self.has_no_order(&part, true) {
                return Some(part);
            }
            near *= 2;
        }
        None
    }

    /// Returns the shortest prefix that has no order. It ends with the return of an operation.
    fn shortest_beginning(&mut self, whole: Vec<Piece<'a>>, anything_before: bool) -> Vec<Piece<'a>> {
        let returns = returns(&whole);
        let mut shortest = whole.clone();
        let (mut low, mut high) = (0, returns.len());
        while low < high {
            let middle = low + (high - low) / 2;
            let beginning = beginning(&whole, returns[middle]);
            if self.has_no_order(&beginning, anything_before) {
                (high, shortest) = (middle, beginning);
            } else {
                low = middle + 1;
            }
        }
        shortest
    }

    /// Returns the shortest suffix that has no order, and whether the register may have had any value before
    /// it.
    fn shortest_end(&mut self, pieces: Vec<Piece<'a>>, anything_before: bool) -> (Vec<Piece<'a>>, bool) {
        let last = |count: usize| end(&pieces, pieces[pieces.len() - count].original.call_ns);
        let mut enough = 1;
        loop {
            if enough >= pieces.len() {
                return (pieces, anything_before);
            }
            if self.has_no_order(&last(enough), true) {
                break;
            }
            enough *= 2;
        }
        let mut too_few = enough / 2;
        while too_few + 1 < enough {
            let middle = too_few + (enough - too_few) / 2;
            let no_order = self.has_no_order(&last(middle), true);
            *(if no_order { &mut enough } else { &mut too_few }) = middle;
        }
        (last(enough), true)
    }

    /// Adds the operations that stored the values which `pieces` read before. Returns the result if it has no
    /// order even for a key that was absent at first: this is easier to understand.
    fn with_sources(&mut self, pieces: &[Piece<'a>], whole: &[Piece<'a>]) -> Option<Vec<Piece<'a>>> {
        let (stored_here, stored) = (first_stored(pieces), first_stored(whole));
        let mut all = pieces.to_vec();
        let mut added = BTreeSet::new();
        for value in pieces.iter().filter_map(Piece::sees) {
            if stored_here.contains_key(&value) || !added.insert(value) {
                continue;
            }
            let source = stored.get(&value).filter(|source| source.original.op == Op::Put)?;
            all.push((*source).clone());
        }
        all.sort_by_key(|piece| piece.original.call_ns);
        let absence_is_seen = pieces.iter().any(|piece| piece.sees() == Some(None));
        (!absence_is_seen && self.has_no_order(&all, false)).then_some(all)
    }

    /// Leaves out operations as long as the rest has no order: first half of them at once, at last one by
    /// one.
    fn fewest(&mut self, mut pieces: Vec<Piece<'a>>, anything_before: bool) -> Vec<Piece<'a>> {
        let mut size = pieces.len().div_ceil(2);
        loop {
            let mut from = 0;
            let mut fewer = false;
            while from < pieces.len() {
                let smaller = without(&pieces, from..from.saturating_add(size).min(pieces.len()));
                if self.has_no_order(&smaller, anything_before) {
                    (pieces, fewer) = (smaller, true);
                } else {
                    from += size;
                }
            }
            if size == 1 && !fewer {
                return pieces;
            }
            size = (size / 2).max(1);
        }
    }
}

fn stored_again<'a>(operations: &[&'a Operation]) -> BTreeSet<&'a str> {
    let stored = operations.iter().filter_map(|operation| Piece::whole(operation).stores()?);
    let mut once = BTreeSet::new();
    stored.filter(|value| !once.insert(*value)).collect()
}

/// The times at which operations returned, in ascending order.
fn returns(pieces: &[Piece<'_>]) -> Vec<u64> {
    let mut returns: Vec<u64> = pieces.iter().filter_map(|piece| piece.left.return_ns).collect();
    returns.sort_unstable();
    returns.dedup();
    returns
}

/// For each value, the first operation that stored it.
fn first_stored<'a, 'b>(pieces: &'b [Piece<'a>]) -> BTreeMap<Option<&'a str>, &'b Piece<'a>> {
    let mut first = BTreeMap::new();
    for piece in pieces {
        if let Some(value) = piece.stores() {
            first.entry(value).or_insert(piece);
        }
    }
    first
}

fn beginning<'a>(pieces: &[Piece<'a>], until: u64) -> Vec<Piece<'a>> {
    let called = pieces.iter().filter(|piece| piece.original.call_ns <= until);
    let happened = |piece: &Piece<'a>| {
        if piece.left.return_ns.is_none_or(|returned| returned > until) {
            piece.open()
        } else {
            Some(piece.clone())
        }
    };
    called.filter_map(happened).collect()
}

fn end<'a>(pieces: &[Piece<'a>], from: u64) -> Vec<Piece<'a>> {
    let relevant = pieces.iter().filter(|piece| !piece.returned_before(from));
    let happens = |piece: &Piece<'a>| {
        if piece.original.call_ns < from { piece.open() } else { Some(piece.clone()) }
    };
    relevant.filter_map(happens).collect()
}

/// Leaves out the operations of unknown outcome whose values nobody here needs.
fn without_idle(mut pieces: Vec<Piece<'_>>) -> Vec<Piece<'_>> {
    let seen: BTreeSet<Option<&str>> = pieces.iter().filter_map(Piece::sees).collect();
    let is_seen = |piece: &Piece<'_>| piece.stores().is_some_and(|value| seen.contains(&value));
    pieces.retain(|piece| piece.left.outcome != Outcome::Unknown || is_seen(piece));
    pieces
}

/// Leaves out the operations at the places `out`, and all that need a value which one of those has stored.
fn without<'a>(pieces: &[Piece<'a>], out: std::ops::Range<usize>) -> Vec<Piece<'a>> {
    let mut left: Vec<Piece<'a>> = Vec::with_capacity(pieces.len());
    let mut gone = BTreeSet::new();
    for (index, piece) in pieces.iter().enumerate() {
        if out.contains(&index) {
            gone.extend(piece.stores());
        } else {
            left.push(piece.clone());
        }
    }
    loop {
        let before = left.len();
        left.retain(|piece| {
            let stays = piece.sees().is_none_or(|value| !gone.contains(&value));
            if !stays {
                gone.extend(piece.stores());
            }
            stays
        });
        if left.len() == before {
            return left;
        }
    }
}
