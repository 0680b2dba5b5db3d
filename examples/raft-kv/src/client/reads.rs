//! `get` and `list`.

use axum::http::Method;

use crate::cli::{GetOptions, ListOptions};
use crate::exit::Failure;
use crate::http::{Answer, Call};
use crate::limits;
use crate::output::{say, stored_lines};
use crate::state::NO_VERSION;
use crate::wire::{self, Consistency, ErrorBody, ErrorCode, ListQuery, Listed, Page};

use super::{Answered, CallError, Client, Repeat, lines};

/// Sends a read to the leader or to any node, depending on its consistency.
async fn read(client: &Client, path: String, consistency: Consistency) -> Result<Answered, CallError> {
    let call = Call::new(Method::GET, path);
    match consistency {
        Consistency::Linearizable | Consistency::Lease => client.call(&call, Repeat::Freely).await,
        Consistency::Follower | Consistency::Stale => client.call_anyone(&call).await,
    }
}

/// Prints the value of a key.
pub(crate) async fn get(options: GetOptions) -> Result<(), Failure> {
    limits::check_key(&options.key)?;
    let path = options.consistency.on(&wire::key_path(&options.key));
    let result = read(&options.cluster.client()?, path, options.consistency).await;
    let Answer { headers, body: value, .. } = match result {
        Ok(answered) => answered.answer,
        Err(CallError::Refused(ErrorBody { code: ErrorCode::NotFound, .. })) => {
            return Err(Failure::error(format!("key {:?} has no value", options.key)));
        }
        Err(CallError::OutcomeUnknown { reason }) => {
            return Err(Failure::error(format!("the key could not be read: {reason}")));
        }
        Err(error) => return Err(error.into()),
    };
    let version = headers.get(wire::VERSION_HEADER).and_then(|version| version.to_str().ok()?.parse().ok());
    if version.is_none() && (options.with_version || options.output.json) {
        return Err(Failure::error("the response does not include the value's version"));
    }
    let version = version.unwrap_or(NO_VERSION);
    let start = if options.with_version { format!("{version}\t") } else { String::new() };
    let end: &[u8] = if options.no_newline { b"" } else { b"\n" };
    let text = stored_lines([start.as_bytes(), &value[..], end].concat());
    options.output.show(&Listed::new(&options.key, version, Some(&value)), text)
}

/// Prints keys, page after page.
pub(crate) async fn list(options: ListOptions) -> Result<(), Failure> {
    let ListOptions { cluster, output, consistency, values, after, prefix } = options;
    let client = cluster.client()?;
    let mut query = ListQuery { prefix, after, values, max_bytes: None, consistency };
    loop {
        let answered = read(&client, query.path(), consistency).await.map_err(|error| match error {
            CallError::OutcomeUnknown { reason } => {
                Failure::error(format!("the keys could not be read: {reason}"))
            }
            error => error.of_an_earlier_release("list keys"),
        })?;
        let page: Page = answered.json("keys were read")?;
        let mut text = Vec::new();
        for listed in &page.keys {
            let mut line = String::new();
            if values {
                let value =
                    listed.value().map_err(|e| Failure::error(format!("cannot decode a value: {e}")))?;
                lines::write_line(&mut line, &listed.key, &value);
            } else {
                lines::write_key(&mut line, &listed.key);
                line.push('\n');
            }
            text.extend(output.form(listed, stored_lines(line.into_bytes()))?);
        }
        say(text)?;
        match page.next_after {
            Some(last) => query.after = Some(last),
            None => return Ok(()),
        }
    }
}
