//! `Rights`: what a client may do. A write is checked in `apply`, and a read in its view, so no change of a role comes
//! between the check and the deed.

use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::accounts::{ROOT, Role, User, role, user};
use super::{Fault, Head, rows};
use crate::api::{Error, Op, Permission, PermissionType, RequestOp, Span};

/// Who asks, as the member that was asked has found.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Caller {
    /// The user.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The [revision of the accounts](Head::auth_revision) at which it got its token. `None` for a certificate.
    #[prost(uint64, optional, tag = "2")]
    pub login: Option<u64>,
}

impl Caller {
    /// Has shown a token that is not valid.
    pub const WITH_BAD_TOKEN: Self = Self { name: String::new(), login: Some(0) };
}

/// What is done with keys.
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
    /// Of all its roles, in the order of their first keys.
    permissions: Vec<Permission>,
}

fn require(is_allowed: bool) -> Result<(), Error> {
    if is_allowed { Ok(()) } else { Err(Error::PERMISSION_DENIED) }
}

impl Rights {
    /// Those of the role `root`, and of everybody while authentication is off.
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
        permissions.sort_by(|one, other| one.key.cmp(&other.key));
        Ok(Self(Some(Limited { user, permissions })))
    }

    /// Fails unless the client may do everything.
    pub fn check_root(&self) -> Result<(), Error> {
        require(self.0.is_none())
    }

    /// A user may look at itself, and at its roles.
    pub fn check_own(&self, is_own: impl FnOnce(&User) -> bool) -> Result<(), Error> {
        require(self.0.as_ref().is_none_or(|limited| is_own(&limited.user)))
    }

    /// Fails unless its permissions together cover all of `span`.
    pub fn check(&self, wanted: Use, span: &Span) -> Result<(), Error> {
        let Some(Limited { permissions, .. }) = &self.0 else { return Ok(()) };
        let kind = if wanted == Use::Read { PermissionType::Read } else { PermissionType::Write };
        let (mut uncovered, end) = (span.start().clone(), span.end());
        let fitting = permissions
            .iter()
            .filter(|it| it.kind == kind as i32 || it.kind == PermissionType::ReadWrite as i32);
        for granted in fitting.map(Permission::span) {
            if granted.contains(&uncovered) {
                match granted.end() {
                    Some(next) if end.as_ref().is_none_or(|end| next < *end) => uncovered = next,
                    _ => return Ok(()),
                }
            }
        }
        require(false)
    }

    /// Checks the conditions and both branches, however deep, so that no answer tells of a key that may not be read.
    pub(super) fn check_request(&self, request: &RequestOp, tables: &Tables) -> Result<(), Fault> {
        let (span, gives_before) = match request.op().filter(|_| self.0.is_some()) {
            None => return Ok(()),
            Some(Op::Range(range)) => return Ok(self.check(Use::Read, &range.span())?),
            Some(Op::Txn(txn)) => {
                txn.compare
                    .iter()
                    .try_for_each(|it| self.check(Use::Read, &Span::new(&it.key, &it.range_end)))?;
                let mut inner = txn.success.iter().chain(&txn.failure);
                return inner.try_for_each(|inner| self.check_request(inner, tables));
            }
            Some(Op::Delete(delete)) => (Span::new(&delete.key, &delete.range_end), delete.prev_kv),
            Some(Op::Put(put)) => {
                // Its key would keep the owner of the others from renewing the lease.
                self.check_lease(Use::Write, put.lease, tables)?;
                (Span::of(put.key.clone()), put.prev_kv)
            }
        };
        self.check(Use::Write, &span)?;
        Ok(if gives_before { self.check(Use::Read, &span) } else { Ok(()) }?)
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
