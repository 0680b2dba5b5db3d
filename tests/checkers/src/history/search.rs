//! Searches for an order in which the steps on one register may have taken effect.
//!
//! The algorithm is that of Wing and Gong with Lowe's improvement. A step may be next if it was called before
//! any remaining step had to be done. A state that is reached in two ways is examined once. Five rules avoid
//! branches that make no difference:
//! 1. A step that sees the present value and changes nothing is taken at once. Taking it later is never
//!    better.
//! 2. If no step sees the present value, a store of another unseen value is taken at once, before any other
//!    store.
//! 3. A value that the register has only once must not be overwritten while a remaining step sees it. If that
//!    step stores a value itself, it is next.
//! 4. An optional operation is used only if a waiting operation would see its effect.
//! 5. If no remaining step sees the present value, the next step is a store. It may be possible to store a
//!    value that the register has only once, take all steps that see it, and continue so until a value that
//!    no step sees. Then no other way is tried, because in any valid order these steps can be moved to the
//!    front.
//!
//! By rule 5, a history without deletes is decided in one pass. With deletes, the register can have the same
//! value again and again. Then the search can branch, and has a limit.

use std::collections::BTreeMap;

use super::register::{Effect, Register, UNSEEN, Value, ValueId};

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// There is an order.
    Possible,
    /// There is none.
    Impossible,
    /// The search was given up.
    Undecided,
}

/// The largest number of states that are remembered. With more of them, some may be examined twice.
const KEPT_MAX: usize = 1 << 22;

/// Searches for an order, and gives up after `effort` operations that were tried.
pub(super) fn search(register: &Register, effort: u64) -> Verdict {
    search_how_far(register, effort).0
}

/// Like [`search`], but also returns a time: all steps of the longest order that was found returned before
/// it.
pub(super) fn search_how_far(register: &Register, effort: u64) -> (Verdict, u64) {
    let mut search = Search::new(register, effort);
    (search.run(), search.furthest)
}

type Node = u32;
const HEAD: Node = 0;

/// The calls and the latest returns of the remaining steps, in the order of time, as a doubly linked list.
struct Events {
    at: Vec<u64>,
    step: Vec<u32>,
    next: Vec<Node>,
    previous: Vec<Node>,
    call: Vec<Node>,
    until: Vec<Node>,
}

struct Search<'a> {
    register: &'a Register,
    events: Events,
    holds: ValueId,
    /// For each value, the number of remaining steps that only see it, and of those that see and replace it.
    seen_left: Vec<u32>,
    swapped_left: Vec<u32>,
    /// How many optional operations of each kind were used.
    used: Vec<usize>,
    /// The steps that were taken, in their order, and a digest of their set.
    taken: Vec<u32>,
    digest: u128,
    frames: Vec<Frame>,
    /// The states that were reached, each with the smallest number of optional operations of the first kind
    /// that led there.
    reached: BTreeMap<u128, usize>,
    /// Whether the search has branched, so that a state may be reached in two ways.
    branches: bool,
    /// The steps that may be next, and the time before which all of them were called.
    enabled: Vec<u32>,
    frontier: u64,
    /// The latest value of `frontier` so far, without the end of the history.
    furthest: u64,
    effort: u64,
}

/// A point at which the search had a choice.
struct Frame {
    place: Place,
    /// The moves that were not tried yet, the best one last.
    moves: Vec<Move>,
    tried: Option<Move>,
    holds: ValueId,
    taken: usize,
}

/// The kind of choice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// No remaining step sees the present value: rule 5.
    Free,
    /// There is only one way to continue: rule 3.
    Bound,
    /// Anything else.
    Open,
}

#[derive(Clone, Copy)]
enum Move {
    /// Takes this step.
    Step(u32),
    /// Takes all possible steps that store an unseen value.
    Unseen,
    /// Uses the next optional operation of this kind.
    Optional(usize),
}

impl Events {
    fn new(register: &Register) -> Self {
        let steps = register.steps.len();
        // At the same instant, calls come before returns, so that operations which only touch count as
        // concurrent.
        let calls = register.steps.iter().zip(0u32..).map(|(step, index)| (step.call, false, index));
        let untils = register.steps.iter().zip(0u32..).map(|(step, index)| (step.until, true, index));
        let mut order: Vec<(u64, bool, u32)> = calls.chain(untils).collect();
        order.sort_unstable();
        let nodes =
            Node::try_from(order.len() + 2).expect("fewer than two thousand million operations on a key");
        let mut events = Self {
            at: vec![0; order.len() + 2],
            step: vec![0; order.len() + 2],
            next: (1..=nodes).collect(),
            previous: (0..nodes).map(|node| node.saturating_sub(1)).collect(),
            call: vec![0; steps],
            until: vec![0; steps],
        };
        for ((at, is_until, step), node) in order.into_iter().zip(1..) {
            events.at[node as usize] = at;
            events.step[node as usize] = step;
            let places = if is_until { &mut events.until } else { &mut events.call };
            places[step as usize] = node;
        }
        events
    }

    fn tail(&self) -> Node {
        (self.at.len() - 1) as Node
    }

    fn is_call(&self, node: Node) -> bool {
        self.call[self.step[node as usize] as usize] == node
    }

    fn take_out(&mut self, step: u32) {
        for node in [self.call[step as usize], self.until[step as usize]] {
            let (previous, next) = (self.previous[node as usize], self.next[node as usize]);
            self.next[previous as usize] = next;
            self.previous[next as usize] = previous;
        }
    }

    /// Undoes the latest [`take_out`](Self::take_out) that was not undone yet, which was of `step`.
    fn put_back(&mut self, step: u32) {
        for node in [self.until[step as usize], self.call[step as usize]] {
            let (previous, next) = (self.previous[node as usize], self.next[node as usize]);
            self.next[previous as usize] = node;
            self.previous[next as usize] = node;
        }
    }
}

impl<'a> Search<'a> {
    fn new(register: &'a Register, effort: u64) -> Self {
        let values = &register.values;
        let comes_again = values.iter().any(|value| !value.once && value.seen + value.swapped > 0);
        Self {
            register,
            events: Events::new(register),
            holds: register.start,
            seen_left: values.iter().map(|value| value.seen).collect(),
            swapped_left: values.iter().map(|value| value.swapped).collect(),
            used: vec![0; register.optional.len()],
            taken: Vec::new(),
            digest: 0,
            frames: Vec::new(),
            reached: BTreeMap::new(),
            branches: comes_again || !register.optional.is_empty(),
            enabled: Vec::new(),
            frontier: 0,
            furthest: 0,
            effort,
        }
    }

    fn run(&mut self) -> Verdict {
        loop {
            self.settle();
            if self.taken.len() == self.register.steps.len() {
                return Verdict::Possible;
            }
            let (place, moves) = self.moves();
            if place == Place::Free {
                self.commit();
            }
            let taken = self.taken.len();
            self.frames.push(Frame { place, moves, tried: None, holds: self.holds, taken });
            if !self.advance() {
                return Verdict::Impossible;
            }
            if self.effort == 0 {
                return Verdict::Undecided;
            }
        }
    }

    fn effect(&self, step: u32) -> Effect {
        self.register.steps[step as usize].effect
    }

    /// Applies rules 1 and 2, and then finds the candidates for the next operation.
    fn settle(&mut self) {
        self.enabled.clear();
        let tail = self.events.tail();
        let mut node = self.events.next[HEAD as usize];
        let mut looked_at = 1;
        while node != tail && self.events.is_call(node) {
            looked_at += 1;
            let step = self.events.step[node as usize];
            let effect = self.effect(step);
            if effect == Effect::See(self.holds) || (effect, self.holds) == (Effect::Store(UNSEEN), UNSEEN) {
                let previous = self.events.previous[node as usize];
                self.take(step);
                node = self.events.next[previous as usize];
            } else {
                self.enabled.push(step);
                node = self.events.next[node as usize];
            }
        }
        self.frontier = if node == tail { u64::MAX } else { self.events.at[node as usize] };
        if self.frontier < u64::MAX {
            self.furthest = self.furthest.max(self.frontier);
        }
        self.effort = self.effort.saturating_sub(looked_at);
    }

    /// The moves that are worth trying, the best one last.
    fn moves(&mut self) -> (Place, Vec<Move>) {
        let holds = self.holds;
        let value = self.register.values[holds];
        let mut place = Place::Open;
        if value.once {
            match (self.seen_left[holds], self.swapped_left[holds]) {
                (0, 0) if value.optionally_swapped => {}
                (0, 0) => place = Place::Free,
                (0, 1) => {
                    let swaps = |step: &u32| self.effect(*step).sees() == Some(holds);
                    return (
                        Place::Bound,
                        self.enabled.iter().copied().find(swaps).map(Move::Step).into_iter().collect(),
                    );
                }
                _ => return (Place::Bound, Vec::new()),
            }
        }
        if self.branches && self.was_reached() {
            return (place, Vec::new());
        }
        let mut moves = self.optional_moves();
        let has = |effect: Effect| self.enabled.iter().any(|step| self.effect(*step) == effect);
        if has(Effect::Store(UNSEEN)) {
            moves.push(Move::Unseen);
        } else {
            moves.extend(self.stores().into_iter().map(Move::Step));
        }
        let swaps = |step: &&u32| matches!(self.effect(**step), Effect::Swap(found, _) if found == holds);
        moves.extend(self.enabled.iter().filter(swaps).map(|step| Move::Step(*step)));
        (place, moves)
    }

    /// Whether this state was reached before, with no more of the optional operations used.
    fn was_reached(&mut self) -> bool {
        let mut key = self.digest ^ digest(0, self.holds);
        for (kind, used) in self.used.iter().enumerate().skip(1) {
            key ^= digest(1 + kind as u64, *used);
        }
        let used = self.used.first().copied().unwrap_or(0);
        let full = self.reached.len() >= KEPT_MAX;
        match self.reached.get_mut(&key) {
            Some(least) if *least <= used => return true,
            Some(least) => *least = used,
            None if full => {}
            None => {
                self.reached.insert(key, used);
            }
        }
        false
    }

    /// The optional operations that may be used next, by rule 4.
    fn optional_moves(&self) -> Vec<Move> {
        let useful = |kind: &usize| {
            let optional = &self.register.optional[*kind];
            let due = optional.calls.get(self.used[*kind]).is_some_and(|call| *call <= self.frontier);
            let possible = !matches!(optional.effect, Effect::Swap(found, _) if found != self.holds);
            due && possible
                && optional.effect.stores().is_some_and(|value| {
                    let sees = |step: &u32| self.effect(*step).sees() == Some(value);
                    let awaited =
                        self.enabled.iter().any(sees) || self.register.values[value].optionally_swapped;
                    value != self.holds && awaited
                })
        };
        (0..self.used.len()).filter(useful).map(Move::Optional).collect()
    }

    /// The stores that may be next, the best one last. Best is a value that is stored only once, and among
    /// these the one whose last reader was called first.
    fn stores(&self) -> Vec<u32> {
        let store = |step: &u32| match self.effect(*step) {
            Effect::Store(value) => {
                let Value { once, last_call, .. } = self.register.values[value];
                Some(((once, std::cmp::Reverse(last_call)), *step))
            }
            _ => None,
        };
        let mut stores: Vec<_> = self.enabled.iter().filter_map(store).collect();
        stores.sort_unstable();
        stores.into_iter().map(|(_, step)| step).collect()
    }

    /// Applies rule 5, because no remaining operation sees the register's value.
    fn commit(&mut self) {
        let Some(frame) = self.frames.iter_mut().rev().find(|frame| frame.place != Place::Bound) else {
            return;
        };
        let once = match frame.tried {
            Some(Move::Unseen) => true,
            Some(Move::Step(step)) => {
                let effect = self.register.steps[step as usize].effect;
                effect.stores().is_some_and(|value| self.register.values[value].once)
            }
            _ => false,
        };
        if frame.place == Place::Free && once {
            frame.moves.clear();
        }
    }

    /// Makes the best untried move, backtracking as far as necessary. `false`: there is none.
    fn advance(&mut self) -> bool {
        let mut went_back = false;
        loop {
            let Some(frame) = self.frames.last_mut() else { return false };
            if let Some(Move::Optional(kind)) = frame.tried {
                self.used[kind] -= 1;
            }
            self.holds = frame.holds;
            frame.tried = frame.moves.pop();
            let (tried, taken) = (frame.tried, frame.taken);
            while self.taken.len() > taken {
                went_back = true;
                self.untake();
            }
            let Some(tried) = tried else {
                self.frames.pop();
                continue;
            };
            if went_back {
                // The candidates are the same as when the frame was created.
                self.settle();
            }
            self.make(tried);
            return true;
        }
    }

    fn make(&mut self, chosen: Move) {
        match chosen {
            Move::Step(step) => {
                self.holds = self.effect(step).stores().expect("what changes nothing is taken at once");
                self.take(step);
            }
            Move::Unseen => {
                for index in 0..self.enabled.len() {
                    let step = self.enabled[index];
                    if self.effect(step) == Effect::Store(UNSEEN) {
                        self.take(step);
                    }
                }
                self.holds = UNSEEN;
            }
            Move::Optional(kind) => {
                self.holds = self.register.optional[kind].effect.stores().expect("what is optional stores");
                self.used[kind] += 1;
            }
        }
    }

    fn take(&mut self, step: u32) {
        self.events.take_out(step);
        self.count(step, u32::wrapping_sub);
        self.taken.push(step);
    }

    fn untake(&mut self) {
        let step = self.taken.pop().expect("more was taken");
        self.count(step, u32::wrapping_add);
        self.events.put_back(step);
    }

    fn count(&mut self, step: u32, change: fn(u32, u32) -> u32) {
        self.digest ^= digest(u64::MAX, step as usize);
        let left = match self.effect(step) {
            Effect::See(value) => &mut self.seen_left[value],
            Effect::Swap(value, _) => &mut self.swapped_left[value],
            Effect::Store(_) => return,
        };
        *left = change(*left, 1);
    }
}

/// A pseudo-random number for this member of this family. Sets are compared by the sum of their members'
/// numbers. A collision within one search is less likely than a hardware fault.
fn digest(family: u64, member: usize) -> u128 {
    let half = |seed: u64| {
        let mut mixed = (family ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (member as u64);
        mixed = (mixed ^ (mixed >> 30)).wrapping_add(seed).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    };
    (u128::from(half(0x243f_6a88_85a3_08d3)) << 64) | u128::from(half(0x1319_8a2e_0370_7344))
}
