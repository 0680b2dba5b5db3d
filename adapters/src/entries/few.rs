//! `Few`: a list that usually has at most one element.

use std::ops::Deref;

/// A list that allocates memory only for more than one element.
#[derive(Clone)]
pub(crate) enum Few<T> {
    One(T),
    /// Also the empty list. With only two variants, reading the list needs a single comparison.
    Many(Vec<T>),
}

impl<T> Few<T> {
    pub(crate) const NONE: Self = Few::Many(Vec::new());

    pub(crate) fn push(&mut self, next: T) {
        match self {
            Few::Many(all) if all.is_empty() => *self = Few::One(next),
            Few::Many(all) => all.push(next),
            Few::One(_) => {
                let first = std::mem::replace(self, Few::Many(Vec::with_capacity(4)));
                if let (Few::One(first), Few::Many(all)) = (first, self) {
                    all.extend([first, next]);
                }
            }
        }
    }

    /// Adds the elements of `more`.
    pub(crate) fn append(&mut self, more: Self) {
        match more {
            Few::One(next) => self.push(next),
            Few::Many(all) => {
                for next in all {
                    self.push(next);
                }
            }
        }
    }
}

impl<T> Deref for Few<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Few::One(one) => std::slice::from_ref(one),
            Few::Many(all) => all,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_the_list_of_all_that_was_put_there() {
        let mut few = Few::NONE;
        for count in 0..5 {
            assert_eq!(*few, (0..count).collect::<Vec<_>>()[..]);
            let mut twice = few.clone();
            twice.append(few.clone());
            assert_eq!(*twice, (0..count).chain(0..count).collect::<Vec<_>>()[..]);
            few.push(count);
        }
    }
}
