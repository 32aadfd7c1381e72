//! A queue for the entries of one ledger.

use std::collections::{VecDeque, vec_deque};
use std::iter::Chain;
use std::option;

/// A FIFO queue that stores its first element inline.
///
/// With thousands of ledgers, each typically has one entry in flight. A `VecDeque` would store that entry
/// on the heap, at a different address each time, causing a cache miss at every stage of an append.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SmallQueue<T> {
    /// None only if the queue is empty.
    first: Option<T>,
    rest: VecDeque<T>,
}

impl<T> SmallQueue<T> {
    /// Creates an empty queue.
    pub const fn new() -> Self {
        Self { first: None, rest: VecDeque::new() }
    }

    /// Appends an element to the back of the queue.
    #[inline]
    pub fn push_back(&mut self, element: T) {
        match &mut self.first {
            Some(_) => self.rest.push_back(element),
            none => *none = Some(element),
        }
    }

    /// Removes the oldest element.
    #[inline]
    pub fn pop_front(&mut self) -> Option<T> {
        if self.rest.is_empty() {
            return self.first.take();
        }
        self.first.replace(self.rest.pop_front()?)
    }

    /// Returns a mutable reference to the element at `index`, counted from the front.
    pub fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        self.iter_mut().nth(index)
    }

    /// Iterates mutably over the elements, oldest first.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.first.iter_mut().chain(&mut self.rest)
    }

    /// Iterates over the elements, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.first.iter().chain(&self.rest)
    }

    /// Returns the element at `index`, counted from the front.
    pub fn get(&self, index: usize) -> Option<&T> {
        self.iter().nth(index)
    }

    /// Returns the number of elements that satisfy a predicate. Those elements must all be at the front.
    pub fn partition_point(&self, mut is_before: impl FnMut(&T) -> bool) -> usize {
        match &self.first {
            Some(first) if is_before(first) => 1 + self.rest.partition_point(is_before),
            _ => 0,
        }
    }

    /// Returns the oldest element.
    pub const fn front(&self) -> Option<&T> {
        self.first.as_ref()
    }

    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        usize::from(self.first.is_some()) + self.rest.len()
    }

    /// Returns whether the queue is empty.
    pub const fn is_empty(&self) -> bool {
        self.first.is_none()
    }
}

impl<T> Default for SmallQueue<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> Extend<T> for SmallQueue<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, elements: I) {
        for element in elements {
            self.push_back(element);
        }
    }
}

impl<T> IntoIterator for SmallQueue<T> {
    type Item = T;
    type IntoIter = Chain<option::IntoIter<T>, vec_deque::IntoIter<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.first.into_iter().chain(self.rest)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_as_the_standard_queue(steps: Vec<(u8, u8)>) {
            let (mut queue, mut model) = (SmallQueue::new(), VecDeque::new());
            for (step, value) in steps {
                match step % 7 {
                    0..3 => prop_assert_eq!(queue.pop_front(), model.pop_front()),
                    _ => {
                        queue.push_back(value);
                        model.push_back(value);
                    }
                }
                let index = usize::from(value % 4);
                prop_assert_eq!(queue.get_mut(index), model.get_mut(index));
                prop_assert_eq!(queue.front(), model.front());
                prop_assert_eq!((queue.len(), queue.is_empty()), (model.len(), model.is_empty()));
            }
            prop_assert!(queue.into_iter().eq(model));
        }
    }
}
