//! [`Keys`] extracts the key from a command or query, which determines its group.

use std::fmt;

use openraft_adapters::codec::try_encode_value;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{Protocol, slot_of, values};

/// The key that routes a command or query, such as its bucket, directory or tenant. Only the key's
/// [slot](slot_of) is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(alias("shard key", "partition key", "routing key"))]
pub struct Key(u16);

impl Key {
    /// Creates a key from these bytes.
    pub fn of(bytes: impl AsRef<[u8]>) -> Self {
        Self(slot_of(bytes.as_ref()))
    }

    /// Returns the key's slot.
    pub fn slot(self) -> u16 {
        self.0
    }
}

/// The functions that extract the key from each command and query, as returned by [`Protocol::keys`].
///
/// ```
/// use openraft_client::{Key, Keys, Protocol};
///
/// struct Accounts;
///
/// impl Protocol for Accounts {
///     /// An account, and an amount.
///     type Command = (String, i64);
///     type Reply = ();
///     type Query = String;
///     type Answer = i64;
///
///     fn keys() -> Option<Keys<Self>> {
///         Some(Keys::new(|(account, _)| Some(Key::of(account)), |account| Some(Key::of(account))))
///     }
/// }
/// ```
pub struct Keys<A: Protocol> {
    of_command: fn(&A::Command) -> Option<Key>,
    of_query: fn(&A::Query) -> Option<Key>,
    listed: &'static [&'static str],
    queries: Codec<A::Query>,
    answers: Codec<A::Answer>,
}

/// Encodes and decodes values for another node, in generic code that has no serde bounds on `T`.
#[doc(hidden)]
#[derive(Debug)]
pub struct Codec<T> {
    pub encode: fn(&T) -> Result<Vec<u8>, String>,
    pub decode: fn(&[u8]) -> Result<T, String>,
}

impl<T: Serialize + DeserializeOwned> Codec<T> {
    fn new() -> Self {
        Self { encode: |value| try_encode_value(value), decode: values::decode }
    }
}

impl<A: Protocol> fmt::Debug for Keys<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").field("listed", &self.listed).finish_non_exhaustive()
    }
}

impl<A: Protocol> Keys<A> {
    /// Creates the key extractors. Each returns `None` for a request that concerns a whole group, in which
    /// case the caller must specify the group.
    ///
    /// Every replica calls `of_command` when it applies a command, so it must return the same key on every
    /// node and in every later version of your application. Queries and answers are encoded with postcard
    /// when they travel between nodes.
    pub fn new(of_command: fn(&A::Command) -> Option<Key>, of_query: fn(&A::Query) -> Option<Key>) -> Self
    where
        A::Query: Serialize + DeserializeOwned,
        A::Answer: Serialize + DeserializeOwned,
    {
        Self { of_command, of_query, listed: &[], queries: Codec::new(), answers: Codec::new() }
    }

    /// Allows any client to [list](crate::Client::list) all rows of the named slotted tables. By default, no
    /// table can be listed.
    #[must_use]
    pub fn listed(self, tables: &'static [&'static str]) -> Self {
        Self { listed: tables, ..self }
    }

    /// Returns the key of a command, if it has one.
    pub fn of_command(&self, command: &A::Command) -> Option<Key> {
        (self.of_command)(command)
    }

    /// Returns the key of a query, if it has one.
    pub fn of_query(&self, query: &A::Query) -> Option<Key> {
        (self.of_query)(query)
    }

    /// Reuses these functions for another type that has the same messages.
    pub fn for_type<B>(self) -> Keys<B>
    where
        B: Protocol<Command = A::Command, Query = A::Query, Answer = A::Answer>,
    {
        let Self { of_command, of_query, listed, queries, answers } = self;
        Keys { of_command, of_query, listed, queries, answers }
    }

    #[doc(hidden)]
    pub fn is_listed(&self, table: &str) -> bool {
        self.listed.contains(&table)
    }

    #[doc(hidden)]
    pub fn codecs(&self) -> (&Codec<A::Query>, &Codec<A::Answer>) {
        (&self.queries, &self.answers)
    }
}

/// Returns the slot that the caller has `named`, or otherwise the slot of the request's `key`.
///
/// # Errors
/// Fails if both are present and they differ.
pub fn one_slot(named: Option<u16>, key: Option<Key>) -> Result<Option<u16>, String> {
    match (named, key.map(Key::slot)) {
        (Some(named), Some(key_slot)) if named != key_slot => Err(format!(
            "the request was sent to slot {named}, but its own key is in slot {key_slot}: do not specify a key"
        )),
        (named, key_slot) => Ok(named.or(key_slot)),
    }
}
