//! `Features`: where each feature of a node keeps its state. So the host names none of them.

use std::any::{Any, TypeId, type_name};

/// One value of each type, which the start of the node puts here. The module that owns a type has a function `on` that gets it.
/// So whoever needs the state of a feature must import that feature, and the check of the floors sees it.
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

    /// There are about a dozen, and those that a write needs come first.
    fn find(&self, wanted: TypeId) -> Option<&(dyn Any + Send + Sync)> {
        self.0.iter().find(|(id, _)| *id == wanted).map(|(_, state)| &**state)
    }
}
