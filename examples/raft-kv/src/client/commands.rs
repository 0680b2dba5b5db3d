//! `put`, `cas` and `delete`.

use std::io::Read;

use axum::http::Method;
use bytes::Bytes;

use crate::cli::{CasOptions, DeleteOptions, PutOptions};
use crate::exit::Failure;
use crate::http::Call;
use crate::limits;
use crate::state::NO_VERSION;
use crate::wire::{self, ErrorBody, ErrorCode, WriteAnswer};

use super::{CallError, Client, Repeat};

/// Sets a key.
pub(crate) async fn put(options: PutOptions) -> Result<(), Failure> {
    let call = put_call(&options.key, options.value, None)?;
    let answer = write(&options.cluster.client()?, &call, None).await?;
    options.output.show(&answer, format!("ok, log index {}\n", answer.log_index))
}

/// Sets a key if it has the version that the caller saw.
pub(crate) async fn cas(options: CasOptions) -> Result<(), Failure> {
    let if_version = Some(options.version);
    let call = put_call(&options.key, options.value, if_version)?;
    let answer = write(&options.cluster.client()?, &call, if_version).await?;
    options.output.show(&answer, format!("ok, version {}\n", answer.log_index))
}

fn put_call(key: &str, value: String, if_version: Option<u64>) -> Result<Call, Failure> {
    let value = if value == "-" { stdin_value()? } else { Bytes::from(value) };
    limits::check_key(key)?;
    limits::check_value(value.len() as u64)?;
    Ok(Call::new(Method::PUT, wire::key_path_if(key, if_version)).body(value))
}

/// Removes a key.
pub(crate) async fn delete(options: DeleteOptions) -> Result<(), Failure> {
    limits::check_key(&options.key)?;
    let call = Call::new(Method::DELETE, wire::key_path_if(&options.key, options.if_version));
    let answer = write(&options.cluster.client()?, &call, options.if_version).await?;
    let what = if answer.existed { "deleted" } else { "ok, the key had no value" };
    options.output.show(&answer, format!("{what}, log index {}\n", answer.log_index))
}

async fn write(client: &Client, call: &Call, if_version: Option<u64>) -> Result<WriteAnswer, Failure> {
    let repeat = match if_version {
        // If another client deletes the key between two attempts, both find no value, and both take effect.
        None | Some(NO_VERSION) => Repeat::OnlyIfNotDone,
        Some(_) => Repeat::WhileVersionStands,
    };
    let answered = client.call(call, repeat).await.map_err(|error| match error {
        CallError::Refused(ErrorBody { code: ErrorCode::VersionMismatch, message, .. }) => {
            Failure::Refused(message)
        }
        error => error.into(),
    })?;
    answered.json("the write was applied")
}

/// Reads the value from standard input. Stops one byte past the limit, which is enough to reject it.
fn stdin_value() -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    std::io::stdin()
        .take(limits::MAX_VALUE_BYTES as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|e| Failure::error(format!("cannot read standard input: {e}")))?;
    Ok(Bytes::from(value))
}
