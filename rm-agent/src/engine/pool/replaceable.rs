//! A value that is occasionally replaced while references to the old one are still in use.

use std::sync::OnceLock;

/// A value that can be replaced while references to the old one are in use. Old values are freed
/// only with the container, so use this only for values that change a few times in the life of a
/// process.
#[derive(Debug, Default)]
pub(crate) struct Replaceable<T> {
    value: T,
    next: OnceLock<Box<Self>>,
}

impl<T: Default> Replaceable<T> {
    pub(crate) fn get(&self) -> &T {
        &self.last().value
    }

    /// Replaces the value that [`get`](Self::get) returns with a new default value.
    pub(crate) fn renew(&self) {
        while self.last().next.set(Box::default()).is_err() {}
    }

    fn last(&self) -> &Self {
        let mut last = self;
        while let Some(next) = last.next.get() {
            last = next;
        }
        last
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn reference_keeps_the_old_value_after_it_is_replaced() {
        let newest = Replaceable::<Cell<u8>>::default();
        let former = newest.get();
        former.set(1);
        newest.renew();
        assert_eq!((former.get(), newest.get().get()), (1, 0));
        newest.renew();
        newest.get().set(2);
        assert_eq!(newest.get().get(), 2);
    }
}
