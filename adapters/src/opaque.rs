//! `Opaque`: a box that saves compile time.

use std::borrow::Borrow;
use std::ops::Deref;

/// A boxed value that is `Send` and `Sync` without the compiler looking inside it.
///
/// To prove that a future is `Send`, the compiler visits every type that the future can reach. It cannot cache that proof
/// for the methods of an `#[async_trait]`, so it repeats it for each signature, in this library and in applications. A
/// database or an HTTP client has hundreds of such types. Put one in here if a widely used handle can reach it.
///
/// Each access costs a virtual call.
pub struct Opaque<T>(Box<dyn Borrow<T> + Send + Sync>);

impl<T: Send + Sync + 'static> Opaque<T> {
    /// Moves `value` to the heap.
    pub fn new(value: T) -> Self {
        Self(Box::new(value))
    }
}

impl<T> Deref for Opaque<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).borrow()
    }
}
