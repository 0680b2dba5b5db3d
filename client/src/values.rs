//! Encodes the application's values with postcard, and builds the error messages for bytes that do not
//! decode.

use std::any::type_name;

use openraft_adapters::codec::NOT_SELF_DESCRIBING;
pub use openraft_adapters::codec::decode_value as decode;
use serde::de::DeserializeOwned;

use crate::json::lenient;

/// Decodes a command or query. A [`Json`](crate::Json) in it must meet the limits for a client's text.
pub fn decode_request<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    lenient::strictly(|| decode(bytes))
}

/// The error message for a value that does not decode from its own bytes.
pub fn unreadable<T>(cause: &str) -> String {
    format!(
        "a value of type {} cannot be decoded from its own encoding ({cause}). Values are sent and stored \
         with postcard: {NOT_SELF_DESCRIBING}",
        type_name::<T>()
    )
}

/// The error message for a peer's command that does not decode on this node.
pub fn foreign_command<T>(cause: &str) -> String {
    format!(
        "the leader cannot decode the command as {} ({cause}): it runs a different version of the \
         application. Upgrade all nodes before using new commands",
        type_name::<T>()
    )
}

/// The error message for a reply that does not decode here.
pub fn foreign_reply<T>(cause: &str) -> String {
    format!(
        "the write took effect, but its reply cannot be decoded as {} ({cause}): the leader runs a different \
         version of the application, or the type does not work with postcard ({NOT_SELF_DESCRIBING})",
        type_name::<T>()
    )
}

/// The error message for a state that does not decode.
pub fn foreign_state<T>(cause: &str) -> String {
    format!(
        "it cannot be decoded as {} ({cause}): the type has changed, or does not work with postcard \
         ({NOT_SELF_DESCRIBING})",
        type_name::<T>()
    )
}
