//! Permission checks. A write is checked in `apply` and a read in its view, so no role can change between the
//! check and the operation.

use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::accounts::{ROOT, Role, User, role, user};
use super::{Fault, Head, rows};
use crate::api::{Error, Op, Permission, PermissionType, RequestOp, Span};

/// The identity of a client, as established by the member that received its request.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Caller {
    /// The user.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The [auth revision](Head::auth_revision) at which its token was issued. `None` for a certificate.
    #[prost(uint64, optional, tag = "2")]
    pub login: Option<u64>,
}

impl Caller {
    /// A client that presented an invalid token.
    pub const WITH_BAD_TOKEN: Self = Self { name: String::new(), login: Some(0) };
}

/// A kind of access to keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Use {
    Read,
    Write,
}

/// What a client may do.
#[derive(Clone, Debug)]
pub struct Rights(Option<Limited>);

#[derive(Clone, Debug)]
struct Limited {
    user: User,
    /// The permissions of all its roles, sorted by start key.
    permissions: Vec<Permission>,
}

fn require(is_allowed: bool) -> Result<(), Error> {
    if is_allowed { Ok(()) } else { Err(Error::PERMISSION_DENIED) }
}

impl Rights {
    /// The rights of the role `root`, and of everybody while authentication is off.
    pub const ALL: Self = Self(None);

    pub(super) fn of(caller: Option<&Caller>, head: &Head, tables: &Tables) -> Result<Self, Fault> {
        let Some(enabled_at) = head.auth_enabled_at else { return Ok(Self::ALL) };
        let Caller { name, login } = caller.ok_or(Error::USER_EMPTY)?;
        let user = match (user(tables, name)?, login) {
            (Some(user), Some(login)) if *login >= enabled_at.max(user.password_set_at) => user,
            (_, Some(_)) => return Err(Error::INVALID_TOKEN.into()),
            (user, None) => user.unwrap_or_default(),
        };
        if user.has_role(ROOT) {
            return Ok(Self::ALL);
        }
        let mut permissions = Vec::new();
        for name in &user.roles {
            permissions.extend(role(tables, name)?.into_iter().flat_map(|role: Role| role.permissions));
        }
        permissions.sort_by(|left, right| left.key.cmp(&right.key));
        Ok(Self(Some(Limited { user, permissions })))
    }

    /// Fails unless the client may do everything.
    pub fn check_root(&self) -> Result<(), Error> {
        require(self.0.is_none())
    }

    /// Lets a user read its own account and roles.
    pub fn check_own(&self, is_own: impl FnOnce(&User) -> bool) -> Result<(), Error> {
        require(self.0.as_ref().is_none_or(|limited| is_own(&limited.user)))
    }

    /// Fails unless its permissions together cover all of `span`.
    pub fn check(&self, wanted: Use, span: &Span) -> Result<(), Error> {
        let Some(Limited { permissions, .. }) = &self.0 else { return Ok(()) };
        let kind = if wanted == Use::Read { PermissionType::Read } else { PermissionType::Write };
        let mut uncovered = span.start().clone();
        let end = span.end();
        let applicable = permissions.iter().filter(|permission| {
            permission.kind == kind as i32 || permission.kind == PermissionType::ReadWrite as i32
        });
        for granted in applicable.map(Permission::span) {
            if granted.contains(&uncovered) {
                match granted.end() {
                    Some(next) if end.as_ref().is_none_or(|end| next < *end) => uncovered = next,
                    _ => return Ok(()),
                }
            }
        }
        require(false)
    }

    /// Checks the comparisons and both branches at every depth, so that no answer reveals a key that the client
    /// may not read.
    pub(super) fn check_request(&self, request: &RequestOp, tables: &Tables) -> Result<(), Fault> {
        if self.0.is_none() {
            return Ok(());
        }
        let (span, returns_prev_kv) = match request.op() {
            None => return Ok(()),
            Some(Op::Range(range)) => return Ok(self.check(Use::Read, &range.span())?),
            Some(Op::Txn(txn)) => {
                for condition in &txn.compare {
                    self.check(Use::Read, &Span::new(&condition.key, &condition.range_end))?;
                }
                let mut inner = txn.success.iter().chain(&txn.failure);
                return inner.try_for_each(|inner| self.check_request(inner, tables));
            }
            Some(Op::Delete(delete)) => (Span::new(&delete.key, &delete.range_end), delete.prev_kv),
            Some(Op::Put(put)) => {
                // Attaching a key could prevent the owner of the lease's other keys from renewing it.
                self.check_lease(Use::Write, put.lease, tables)?;
                (Span::of(put.key.clone()), put.prev_kv)
            }
        };
        self.check(Use::Write, &span)?;
        if returns_prev_kv {
            self.check(Use::Read, &span)?;
        }
        Ok(())
    }

    /// Checks each key of a lease.
    pub(super) fn check_lease(&self, wanted: Use, lease: i64, tables: &Tables) -> Result<(), Fault> {
        if self.0.is_none() || lease == 0 {
            return Ok(());
        }
        rows::keys_of(tables, lease)
            .try_for_each(|key: Result<_, StateError>| Ok(self.check(wanted, &Span::of(key?))?))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rand::rngs::SmallRng;
    use rand::seq::IndexedRandom;
    use rand::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn a_range_is_allowed_exactly_if_each_of_its_keys_is() {
        let ends = ["", "\0", "a", "a\0", "a\0\0", "b", "b\0", "c"].map(Bytes::from);
        // One key of each stretch between two of those.
        let keys = ["\0", "\0\0", "a", "a\0", "a\0\0", "a\0\0\0", "aa", "b", "b\0", "bb", "c", "d"];
        let dice = &mut SmallRng::seed_from_u64(1);
        let draw = |dice: &mut SmallRng| loop {
            let (key, range_end) =
                (ends[1..].choose(dice).unwrap().clone(), ends.choose(dice).unwrap().clone());
            let permission = Permission { kind: dice.random_range(0..3), key, range_end };
            if permission.span().contains(&permission.key) {
                return permission;
            }
        };
        for _ in 0..5_000 {
            let mut permissions: Vec<_> = (0..dice.random_range(0..6)).map(|_| draw(dice)).collect();
            permissions.sort_by(|one, other| one.key.cmp(&other.key));
            let span = draw(dice).span();
            let may_read =
                |key: &&str| permissions.iter().any(|it| it.kind != 1 && it.span().contains(key.as_bytes()));
            let expected = keys.iter().filter(|key| span.contains(key.as_bytes())).all(may_read);
            let rights = Rights(Some(Limited { user: User::default(), permissions }));
            assert_eq!(rights.check(Use::Read, &span).is_ok(), expected, "{span:?} with {rights:?}");
        }
    }
}
