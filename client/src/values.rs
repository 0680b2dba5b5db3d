//! Encodes the application's values with postcard, and builds the error messages for bytes that do not decode.

use std::any::type_name;

pub use openraft_adapters::codec::decode_value as decode;

/// Names the types that postcard cannot decode, although serde can derive their implementations.
const UNSUITABLE: &str = "its types must say what follows, so there is no serde_json::Value, #[serde(untagged)], \
                          #[serde(flatten)], #[serde(tag)] or skip_serializing_if in them";

/// The error message for a value that does not decode from its own bytes.
pub fn unreadable<T>(cause: &str) -> String {
    format!(
        "a value of type {} does not decode from what it was encoded to ({cause}). It travels and is kept in postcard: \
         {UNSUITABLE}",
        type_name::<T>()
    )
}

/// The error message for a peer's command that does not decode on this node.
pub fn foreign_command<T>(cause: &str) -> String {
    format!(
        "the leader does not understand the command as {} ({cause}): its program is of another version. Upgrade all nodes \
         before new commands are used",
        type_name::<T>()
    )
}

/// The error message for a reply that does not decode here.
pub fn foreign_reply<T>(cause: &str) -> String {
    format!(
        "the write took effect, but its reply does not decode as {} ({cause}): the leader's program is of another version, \
         or the type is not one for postcard ({UNSUITABLE})",
        type_name::<T>()
    )
}

/// The error message for a state that does not decode.
pub fn foreign_state<T>(cause: &str) -> String {
    format!(
        "it does not decode as {} ({cause}): the type was changed, or is not one for postcard ({UNSUITABLE})",
        type_name::<T>()
    )
}
