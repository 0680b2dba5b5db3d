//! Authenticates clients, and serves the calls that manage users and roles.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use openraft_node::Consistency;
use openraft_node::adapters::system::random;
use openraft_node::adapters::system::thread::spawn_blocking;
use tonic::Code;

use super::tokens::{self, Claim, Token, TokenName};
use super::{Credentials, EtcdVersion, Server};
use crate::api::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty, Error, HeaderOnly, Name,
    Permission, PermissionType, RoleGetResponse, RoleGrantPermissionRequest, RoleName,
    RoleRevokePermissionRequest, RolesResponse, UserAddRequest, UserChangePasswordRequest,
    UserGrantRoleRequest, UserRevokeRoleRequest, UsersResponse,
};
use crate::store::{AccountChange, AccountCommand, Action, Caller, ROOT, User};

/// bcrypt ignores any further bytes.
const MAX_PASSWORD_BYTES: usize = 72;

fn draw<const BYTES: usize>() -> Result<[u8; BYTES], Error> {
    random().map_err(|error| Error::new(Code::Internal, format!("cannot generate random numbers: {error}")))
}

macro_rules! changes {
    ($($(#[$about:meta])* $name:ident($request:ty) => $change:expr;)*) => {$(
        $(#[$about])*
        pub async fn $name(&self, request: $request) -> Result<HeaderOnly, Error> {
            self.change_accounts($change(request)).await
        }
    )*};
}

impl Server {
    /// Returns a handle that acts for the client that presented `credentials`. A token takes precedence over a
    /// certificate. Each read and write checks whether the user exists and what it may do.
    pub(super) async fn serving(self, credentials: Credentials) -> Result<Self, Error> {
        let (caller, token) = match (credentials.token, credentials.common_name) {
            (Some(token), _) => {
                let (owner, token) = self.owner_of(&token).await?.unzip();
                (Some(owner.unwrap_or(Caller::WITH_BAD_TOKEN)), token)
            }
            (None, name) => (name.map(|name| Caller { name: name.to_string(), login: None }), None),
        };
        self.record_user(caller.as_ref());
        Ok(Self { caller: caller.map(Into::into), token, ..self })
    }

    /// Counts as a use of the caller's token, unless that has expired since its stream began.
    pub(super) fn record_token_use(&self) {
        if let Some(token) = self.token {
            self.shared.admit(token);
        }
    }

    async fn owner_of(&self, token: &[u8]) -> Result<Option<(Caller, TokenName)>, Error> {
        let Some(token) = Token::parse(token) else { return Ok(None) };
        // Another member issued the token, and may have signed it with a newer key.
        if self.shared.state().head.auth_revision < token.claim.login {
            self.check_state()?;
            self.node.confirm_read(Consistency::Linearizable).await?;
        }
        let key = self.shared.state().head.token_key.clone();
        let name = token.name();
        let is_valid =
            token.is_signed_with(&key) && token.claim.cluster == self.cluster_id() && self.shared.admit(name);
        Ok(is_valid.then_some((Caller { name: token.claim.user, login: Some(token.claim.login) }, name)))
    }

    /// Fails unless the client may do everything.
    pub(super) async fn check_root(&self, consistency: Consistency) -> Result<(), Error> {
        if consistency == Consistency::Stale {
            self.caught_up().await?;
        }
        self.read_as_caller(consistency, |_, rights| Ok(rights.check_root()?)).await
    }

    /// bcrypt is slow on purpose, so only a few run at a time.
    async fn with_bcrypt<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.shared.bcrypt_permits.clone().acquire_owned().await;
        let done = spawn_blocking(move || (work(), permit)).await;
        done.map(|(result, _)| result).map_err(|_| Error::STOPPED)
    }

    /// Hashes `password`. If that is empty and `hashed` is given, validates and returns that hash instead.
    async fn hash_password(&self, password: String, hashed: &str) -> Result<Bytes, Error> {
        self.check_root(Consistency::Linearizable).await?;
        if password.is_empty() && !hashed.is_empty() {
            let hash = STANDARD.decode(hashed).ok().and_then(|hash| String::from_utf8(hash).ok());
            let hash = hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok());
            return hash
                .map(Bytes::from)
                .ok_or_else(|| Error::malformed("hashedPassword is not a base64-encoded bcrypt hash"));
        }
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(Error::new(Code::Unknown, "bcrypt: password length exceeds 72 bytes"));
        }
        let cost = self.shared.settings.bcrypt_cost;
        let salt = draw()?;
        let hash = self.with_bcrypt(move || bcrypt::hash_with_salt(password, cost, salt)).await?;
        Ok(hash.map_err(|error| Error::new(Code::Internal, error.to_string()))?.to_string().into())
    }

    /// Checks a password and issues a token.
    pub async fn authenticate(&self, request: AuthenticateRequest) -> Result<AuthenticateResponse, Error> {
        let AuthenticateRequest { name, password } = request;
        let (head, user) = self
            .read(Consistency::Linearizable, move |view| Ok((view.head().clone(), view.user(&name)?)))
            .await?;
        head.auth_enabled_at.ok_or(Error::AUTH_NOT_ENABLED)?;
        let user = user.filter(User::has_password).ok_or(Error::AUTH_FAILED)?;
        let hash = String::from_utf8_lossy(&user.password).into_owned();
        if !self.with_bcrypt(move || bcrypt::verify(password, &hash).unwrap_or(false)).await? {
            tracing::info!(user = user.name, "authentication failed: wrong password");
            return Err(Error::AUTH_FAILED);
        }
        // If the password has changed in the meantime, this token is already invalid.
        let claim = Claim {
            user: user.name,
            login: head.auth_revision,
            issued: tokens::now(),
            cluster: self.cluster_id(),
        };
        let token = Token::sign(claim, &head.token_key);
        // From here on, this member no longer needs the wall clock for it.
        self.shared.admit(token.name());
        Ok(AuthenticateResponse { header: self.header(head.revision), token: token.text() })
    }

    async fn change_accounts(&self, change: AccountChange) -> Result<HeaderOnly, Error> {
        let command = AccountCommand { change: Some(change) };
        self.check_size(&command)?;
        Ok(HeaderOnly { header: self.header(self.write(Action::Accounts(command)).await?.revision) })
    }

    changes! {
        /// Disables authentication and invalidates all tokens.
        auth_disable(Empty) => AccountChange::Disable;
        /// Deletes a user.
        user_delete(Name) => |user: Name| AccountChange::DeleteUser(user.name);
        /// Grants a role to a user.
        user_grant_role(UserGrantRoleRequest) => AccountChange::GrantRole;
        /// Revokes a role from a user.
        user_revoke_role(UserRevokeRoleRequest) => AccountChange::RevokeRole;
        /// Adds a role.
        role_add(Name) => |role: Name| AccountChange::AddRole(role.name);
        /// Deletes a role and revokes it from all users.
        role_delete(RoleName) => |role: RoleName| AccountChange::DeleteRole(role.role);
        /// Grants a permission to a role.
        role_grant_permission(RoleGrantPermissionRequest) => AccountChange::GrantPermission;
        /// Revokes a permission from a role.
        role_revoke_permission(RoleRevokePermissionRequest) => AccountChange::RevokePermission;
    }

    /// Enables authentication, which requires clients to identify themselves.
    pub async fn auth_enable(&self, _: Empty) -> Result<HeaderOnly, Error> {
        let enabled = self.change_accounts(AccountChange::Enable(draw::<32>()?.to_vec().into())).await;
        enabled.inspect(|_| self.warn_of_open_peer_port())
    }

    pub(super) fn warn_of_open_peer_port(&self) {
        if !self.shared.settings.peers_use_tls && self.shared.state().head.auth_enabled_at.is_some() {
            tracing::warn!(
                "authentication is enabled, but anyone who can reach the peer port can read and change \
                 everything: use https peer URLs"
            );
        }
    }

    /// Adds a user.
    pub async fn user_add(&self, request: UserAddRequest) -> Result<HeaderOnly, Error> {
        let mut user = User { name: request.name, options: request.options, ..User::default() };
        if user.has_password() {
            user.password = self.hash_password(request.password, &request.hashed_password).await?;
        }
        self.change_accounts(AccountChange::AddUser(user)).await
    }

    /// Changes a user's password.
    pub async fn user_change_password(
        &self,
        request: UserChangePasswordRequest,
    ) -> Result<HeaderOnly, Error> {
        let mut user = User { name: request.name, ..User::default() };
        if !request.password.is_empty() || !request.hashed_password.is_empty() {
            user.password = self.hash_password(request.password, &request.hashed_password).await?;
        }
        self.change_accounts(AccountChange::SetPassword(user)).await
    }

    /// Reports whether authentication is enabled.
    pub async fn auth_status(&self, _: Empty) -> Result<AuthStatusResponse, Error> {
        let reading = self.read_as_caller(Consistency::Linearizable, |view, rights| {
            Ok(rights.check_root().map(|()| view.head().clone())?)
        });
        let head = reading.await?;
        let enabled = head.auth_enabled_at.is_some();
        let auth_revision = head.auth_revision_of_etcd();
        Ok(AuthStatusResponse { header: self.header(head.revision), enabled, auth_revision })
    }

    /// Lists the roles of a user.
    pub async fn user_get(&self, Name { name }: Name) -> Result<RolesResponse, Error> {
        let reading = self.read_as_caller(Consistency::Linearizable, move |view, rights| {
            rights.check_own(|user| user.name == name)?;
            Ok((view.head().revision, view.user(&name)?.ok_or(Error::USER_NOT_FOUND)?))
        });
        reading
            .await
            .map(|(revision, user)| RolesResponse { header: self.header(revision), roles: user.roles })
    }

    /// Lists the permissions of a role.
    pub async fn role_get(&self, RoleName { role }: RoleName) -> Result<RoleGetResponse, Error> {
        let reading = self.read_as_caller(Consistency::Linearizable, move |view, rights| {
            rights.check_own(|user| user.has_role(&role))?;
            Ok((view.head().revision, view.role(&role)?.ok_or(Error::ROLE_NOT_FOUND)?))
        });
        let (revision, role) = reading.await?;
        let perm = if role.name == ROOT && self.shared.version() == EtcdVersion::V3_6 {
            // All keys, whatever the role was granted.
            let range_end = Bytes::from_static(&[0]);
            vec![Permission { kind: PermissionType::ReadWrite.into(), key: Bytes::new(), range_end }]
        } else {
            role.permissions
        };
        Ok(RoleGetResponse { header: self.header(revision), perm })
    }

    /// Lists the users.
    pub async fn user_list(&self, _: Empty) -> Result<UsersResponse, Error> {
        let reading = self.read_as_caller(Consistency::Linearizable, |view, rights| {
            rights.check_root()?;
            Ok((view.head().revision, view.users()?.into_iter().map(|user| user.name).collect()))
        });
        reading.await.map(|(revision, users)| UsersResponse { header: self.header(revision), users })
    }

    /// Lists the roles.
    pub async fn role_list(&self, _: Empty) -> Result<RolesResponse, Error> {
        let reading = self.read_as_caller(Consistency::Linearizable, |view, rights| {
            rights.check_root()?;
            Ok((view.head().revision, view.roles()?.into_iter().map(|role| role.name).collect()))
        });
        reading.await.map(|(revision, roles)| RolesResponse { header: self.header(revision), roles })
    }
}
