//! The messages about users and roles.

use bytes::Bytes;

use super::{ResponseHeader, Span};

enumerations! {
    /// What a permission allows.
    PermissionType { Read = 0 "READ", Write = 1 "WRITE", ReadWrite = 2 "READWRITE", }
}

messages! {
    /// What a role may do with some keys.
    Permission {
        /// Read, write, or both.
        #[prost(enumeration = "PermissionType", tag = "1")] kind: i32 as PermissionType = "permType",
        /// The first key.
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        /// See [`Span`].
        #[prost(bytes = "bytes", tag = "3")] range_end: Bytes,
    }

    /// Asks for a token.
    AuthenticateRequest {
        /// The user.
        #[prost(string, tag = "1")] name: String,
        /// In plain text.
        #[prost(string, tag = "2")] password: String,
    }

    /// A token, which every member accepts.
    AuthenticateResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// For the metadata `token`, or the header `authorization`.
        #[prost(string, tag = "2")] token: String,
    }

    /// The authentication status.
    AuthStatusResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Whether authentication is enabled.
        #[prost(bool, tag = "2")] enabled: bool,
        /// Increases whenever `enabled`, a user or a role changes.
        #[prost(uint64, tag = "3")] auth_revision: u64 = "authRevision",
    }

    /// How a user logs in.
    UserOptions {
        /// The user can only log in with a certificate.
        #[prost(bool, tag = "1")] no_password: bool,
    }

    /// Adds a user.
    UserAddRequest {
        /// Must not be empty.
        #[prost(string, tag = "1")] name: String,
        /// In plain text, of at most 72 bytes.
        #[prost(string, tag = "2")] password: String,
        /// How it logs in.
        #[prost(message, optional, tag = "3")] options: Option<UserOptions>,
        /// An alternative to `password`: its bcrypt hash, in base64.
        #[prost(string, tag = "4")] hashed_password: String = "hashedPassword",
    }

    /// Changes a user's password, which invalidates its tokens.
    UserChangePasswordRequest {
        /// The user.
        #[prost(string, tag = "1")] name: String,
        /// As for a new user. If it is empty, the user cannot log in.
        #[prost(string, tag = "2")] password: String,
        /// As for a new user.
        #[prost(string, tag = "3")] hashed_password: String = "hashedPassword",
    }

    /// Names a user to show or to delete, or a role to add.
    Name {
        /// The user or the role.
        #[prost(string, tag = "1")] name: String,
    }

    /// Names a role to show or to delete.
    RoleName {
        /// The role.
        #[prost(string, tag = "1")] role: String,
    }

    /// Grants a role to a user.
    UserGrantRoleRequest {
        /// The user.
        #[prost(string, tag = "1")] user: String,
        /// The role.
        #[prost(string, tag = "2")] role: String,
    }

    /// Revokes a role from a user.
    UserRevokeRoleRequest {
        /// The user.
        #[prost(string, tag = "1")] name: String,
        /// The role.
        #[prost(string, tag = "2")] role: String,
    }

    /// Grants a permission to a role, replacing any permission for the same key range.
    RoleGrantPermissionRequest {
        /// The role.
        #[prost(string, tag = "1")] name: String,
        /// The permission.
        #[prost(message, optional, tag = "2")] perm: Option<Permission>,
    }

    /// Revokes a role's permission for exactly this key range.
    RoleRevokePermissionRequest {
        /// The role.
        #[prost(string, tag = "1")] role: String,
        /// The first key.
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        /// See [`Span`].
        #[prost(bytes = "bytes", tag = "3")] range_end: Bytes,
    }

    /// All users.
    UsersResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Sorted by name.
        #[prost(string, repeated, tag = "2")] users: Vec<String>,
    }

    /// All roles, or those of a user.
    RolesResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Sorted by name.
        #[prost(string, repeated, tag = "2")] roles: Vec<String>,
    }

    /// The permissions of a role.
    RoleGetResponse {
        /// The responding member and its revision.
        #[prost(message, optional, tag = "1")] header: Option<ResponseHeader>,
        /// Sorted by start key.
        #[prost(message, repeated, tag = "2")] perm: Vec<Permission>,
    }
}

impl Permission {
    /// The key range that it covers.
    pub fn span(&self) -> Span {
        Span::new(&self.key, &self.range_end)
    }
}
