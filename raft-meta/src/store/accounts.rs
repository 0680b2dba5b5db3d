//! Users and roles, and the commands that change them.

use bytes::Bytes;
use openraft_node::StateError;
use openraft_node::tables::View as Tables;
use prost::Message;

use super::Fault;
use super::head::FORMAT_WITH_ACCOUNTS;
use super::legacy::{ROLE, USER};
use super::rows::{self, ROLES, USERS};
use super::writer::Writer;
use crate::api::{
    Empty, Error, Permission, RoleGrantPermissionRequest, RoleRevokePermissionRequest, UserGrantRoleRequest,
    UserOptions, UserRevokeRoleRequest, refuse_if,
};

/// The role that has every permission, and the user that must hold it.
pub(crate) const ROOT: &str = "root";

/// A user. The first four fields are those of etcd's files.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct User {
    /// Never empty.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The bcrypt hash of the password.
    #[prost(bytes = "bytes", tag = "2")]
    pub password: Bytes,
    /// Sorted by name.
    #[prost(string, repeated, tag = "3")]
    pub roles: Vec<String>,
    /// How it logs in.
    #[prost(message, optional, tag = "4")]
    pub options: Option<UserOptions>,
    /// Tokens that were issued at an earlier auth revision are invalid.
    #[prost(uint64, tag = "15")]
    pub password_set_at: u64,
}

impl User {
    /// Whether it has this role.
    pub fn has_role(&self, role: &str) -> bool {
        self.roles.iter().any(|granted| granted == role)
    }

    /// Whether it may log in with a password.
    pub fn has_password(&self) -> bool {
        !self.options.as_ref().is_some_and(|options| options.no_password)
    }
}

/// A role, as in etcd's files.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Role {
    /// Never empty.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Sorted by start key.
    #[prost(message, repeated, tag = "2")]
    pub permissions: Vec<Permission>,
}

/// A command that changes users, roles or whether authentication is enabled.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct AccountCommand {
    /// `None` if a later release wrote a change that this one does not know.
    #[prost(oneof = "AccountChange", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub change: Option<AccountChange>,
}

/// What an [`AccountCommand`] does. The member that received the request has already hashed any password and
/// generated any key.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
#[allow(missing_docs)]
pub enum AccountChange {
    /// Carries the key that signs tokens.
    #[prost(bytes = "bytes", tag = "1")]
    Enable(Bytes),
    #[prost(message, tag = "2")]
    Disable(Empty),
    #[prost(message, tag = "3")]
    AddUser(User),
    #[prost(message, tag = "4")]
    SetPassword(User),
    #[prost(string, tag = "5")]
    DeleteUser(String),
    #[prost(message, tag = "6")]
    GrantRole(UserGrantRoleRequest),
    #[prost(message, tag = "7")]
    RevokeRole(UserRevokeRoleRequest),
    #[prost(string, tag = "8")]
    AddRole(String),
    #[prost(string, tag = "9")]
    DeleteRole(String),
    #[prost(message, tag = "10")]
    GrantPermission(RoleGrantPermissionRequest),
    #[prost(message, tag = "11")]
    RevokePermission(RoleRevokePermissionRequest),
}

pub(super) fn user(tables: &Tables, name: &str) -> Result<Option<User>, StateError> {
    rows::get(tables, USERS, name)
}

pub(super) fn role(tables: &Tables, name: &str) -> Result<Option<Role>, StateError> {
    rows::get(tables, ROLES, name)
}

impl Writer<'_> {
    pub(super) fn change_accounts(&mut self, change: &AccountChange) -> Result<(), Fault> {
        let next_revision = self.head.auth_revision + 1;
        let is_enabled = self.head.auth_enabled_at.is_some();
        match change {
            AccountChange::Enable(_) if is_enabled => return Ok(()),
            AccountChange::Enable(key) => {
                let root = user(self.tables, ROOT)?.ok_or(Error::NO_ROOT_USER)?;
                refuse_if(!root.has_role(ROOT), Error::NO_ROOT_ROLE)?;
                self.head.auth_enabled_at = Some(next_revision);
                self.head.token_key = key.to_vec().into();
                if self.follows_etcd_3_6() {
                    self.head.auth_revision_offset += 1;
                }
            }
            AccountChange::Disable(_) if !is_enabled => return Ok(()),
            AccountChange::Disable(_) => {
                self.head.auth_enabled_at = None;
                self.head.token_key = Bytes::new();
            }
            AccountChange::AddUser(new) => {
                refuse_if(new.name.is_empty(), Error::USER_EMPTY)?;
                refuse_if(user(self.tables, &new.name)?.is_some(), Error::USER_EXISTS)?;
                self.put_user(&User { password_set_at: next_revision, ..new.clone() });
            }
            AccountChange::SetPassword(User { name, password, .. }) => {
                self.put_user(&User {
                    password: password.clone(),
                    password_set_at: next_revision,
                    ..self.user(name)?
                });
            }
            AccountChange::DeleteUser(name) => {
                self.protect_root(name == ROOT)?;
                self.user(name)?;
                self.tables.delete(USERS, name);
            }
            AccountChange::GrantRole(UserGrantRoleRequest { user, role }) => {
                let mut user = self.user(user)?;
                if role != ROOT {
                    self.role(role)?;
                }
                let Err(position) = user.roles.binary_search(role) else { return Ok(()) };
                user.roles.insert(position, role.clone());
                self.put_user(&user);
            }
            AccountChange::RevokeRole(UserRevokeRoleRequest { name, role }) => {
                self.protect_root(name == ROOT && role == ROOT)?;
                let user = self.user(name)?;
                refuse_if(!user.has_role(role), Error::ROLE_NOT_GRANTED)?;
                self.revoke_role(user, role);
            }
            AccountChange::AddRole(name) => {
                refuse_if(name.is_empty(), Error::ROLE_EMPTY)?;
                refuse_if(role(self.tables, name)?.is_some(), Error::ROLE_EXISTS)?;
                self.put_role(&Role { name: name.clone(), permissions: Vec::new() });
            }
            AccountChange::DeleteRole(name) => {
                self.protect_root(name == ROOT)?;
                self.role(name)?;
                self.tables.delete(ROLES, name);
                for user in
                    rows::all::<User>(self.tables, USERS)?.into_iter().filter(|user| user.has_role(name))
                {
                    self.revoke_role(user, name);
                }
            }
            AccountChange::GrantPermission(request) => self.grant_permission(request)?,
            AccountChange::RevokePermission(request) => self.revoke_permission(request)?,
        }
        self.head.auth_revision = next_revision;
        self.head.format = self.head.format.max(FORMAT_WITH_ACCOUNTS);
        Ok(())
    }

    /// While authentication is enabled, somebody must remain who can manage the accounts.
    fn protect_root(&self, removes_root: bool) -> Result<(), Error> {
        refuse_if(self.head.auth_enabled_at.is_some() && removes_root, Error::INVALID_AUTH_MANAGEMENT)
    }

    fn grant_permission(&mut self, request: &RoleGrantPermissionRequest) -> Result<(), Fault> {
        let new = request.perm.as_ref().ok_or(Error::PERMISSION_NOT_GIVEN)?;
        refuse_if(new.key.is_empty() || !new.span().contains(&new.key), Error::INVALID_AUTH_MANAGEMENT)?;
        let mut role = self.role(&request.name)?;
        match role.permissions.iter_mut().find(|old| old.span() == new.span()) {
            Some(old) => old.kind = new.kind,
            None => role.permissions.push(new.clone()),
        }
        role.permissions.sort_by(|left, right| left.key.cmp(&right.key));
        self.put_role(&role);
        Ok(())
    }

    fn revoke_permission(&mut self, request: &RoleRevokePermissionRequest) -> Result<(), Fault> {
        let mut role = self.role(&request.role)?;
        let count_before = role.permissions.len();
        role.permissions.retain(|old| old.key != request.key || old.range_end != request.range_end);
        refuse_if(role.permissions.len() == count_before, Error::PERMISSION_NOT_GRANTED)?;
        self.put_role(&role);
        Ok(())
    }

    fn user(&self, name: &str) -> Result<User, Fault> {
        Ok(user(self.tables, name)?.ok_or(Error::USER_NOT_FOUND)?)
    }

    fn role(&self, name: &str) -> Result<Role, Fault> {
        Ok(role(self.tables, name)?.ok_or(Error::ROLE_NOT_FOUND)?)
    }

    fn revoke_role(&mut self, mut user: User, role: &str) {
        user.roles.retain(|granted| granted != role);
        self.put_user(&user);
    }

    pub(super) fn put_user(&mut self, user: &User) {
        let row = user.encode_to_vec();
        self.head.absorb(&[&[USER], user.name.as_bytes()], &row);
        self.tables.put(USERS, &user.name, row);
    }

    pub(super) fn put_role(&mut self, role: &Role) {
        let row = role.encode_to_vec();
        self.head.absorb(&[&[ROLE], role.name.as_bytes()], &row);
        self.tables.put(ROLES, &role.name, row);
    }
}
