//! `Features`: a type map in which each feature keeps its state, so that the host depends on none of them.

use std::any::{Any, TypeId, type_name};

/// One value per type, inserted when the node starts.
///
/// The module that owns a type provides a function `on` to get it. Code that needs a feature's state must
/// therefore import that feature, which makes the dependency visible to the layering check (`tests/floors.py`).
#[derive(Default)]
pub(crate) struct Features(Vec<(TypeId, Box<dyn Any + Send + Sync>)>);

impl Features {
    pub(crate) fn with<T: Any + Send + Sync>(mut self, state: T) -> Self {
        assert!(self.find(TypeId::of::<T>()).is_none(), "a node has only one {}", type_name::<T>());
        self.0.push((TypeId::of::<T>(), Box::new(state)));
        self
    }

    pub(crate) fn get<T: Any>(&self) -> &T {
        let found = self.find(TypeId::of::<T>()).and_then(|state| state.downcast_ref());
        found.unwrap_or_else(|| panic!("the start of the node has made no {}", type_name::<T>()))
    }

    /// A linear search is enough: there are about a dozen features, and those on the write path come first.
    fn find(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        self.0.iter().find(|(id, _)| *id == wanted).map(|(_, state)| &**state)
    }
}
