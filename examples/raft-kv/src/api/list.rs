//! Lists keys by prefix, one page at a time.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Query, State};
use axum::http::Uri;
use openraft_node::{Node, Operation};
use percent_encoding::percent_decode_str;

use crate::state::{KvState, Versioned};
use crate::wire::{ErrorCode, ListQuery, Listed, MAX_PAGE_BYTES, Page};

use super::answers::wait_until_readable;
use super::errors::ApiError;
use super::record_read;

/// The bytes of a page's entry, not counting its key and value.
const ENTRY_BYTES: usize = 64;

/// A page of the keys that begin with a prefix. Each page shows the state at the time of its own request.
pub(super) async fn list(State(node): State<Node<KvState>>, uri: Uri) -> Result<Json<Page>, ApiError> {
    let query = query_of(&uri)?;
    record_read(Operation::new("list").prefix(&query.prefix));
    wait_until_readable(&node, query.consistency).await?;
    // No command is applied during `peek`. So only references to the values are taken here, and they are
    // encoded afterwards.
    let (found, more) = node.peek(|state| page(state, &query));
    let next_after = if more { found.last().map(|(key, _)| key.to_string()) } else { None };
    let keys = found
        .iter()
        .map(|(key, found)| Listed::new(key, found.version, query.values.then_some(&found.value)));
    Ok(Json(Page { keys: keys.collect(), next_after }))
}

/// Returns as many keys as fit, but at least one, and whether more follow.
fn page(state: &KvState, query: &ListQuery) -> (Vec<(Arc<str>, Versioned)>, bool) {
    let max_bytes = query.max_bytes.map_or(MAX_PAGE_BYTES, |bytes| bytes.min(MAX_PAGE_BYTES));
    let mut found = Vec::new();
    let mut bytes = 0;
    for (key, versioned) in state.next_with_prefix(&query.prefix, query.after.as_deref()) {
        bytes += ENTRY_BYTES + key.len() + if query.values { versioned.value.len() } else { 0 };
        if bytes > max_bytes && !found.is_empty() {
            return (found, true);
        }
        found.push((key.clone(), versioned.clone()));
    }
    (found, false)
}

/// The query string of a list.
pub(crate) fn query_of(uri: &Uri) -> Result<ListQuery, ApiError> {
    let raw_query = uri.query().unwrap_or_default();
    // The parser would replace invalid UTF-8 by U+FFFD, and the list would be empty without an error.
    let is_utf_8 = percent_decode_str(raw_query).decode_utf8().is_ok();
    if is_utf_8 && let Ok(Query(query)) = Query::<ListQuery>::try_from_uri(uri) {
        return Ok(query);
    }
    let message = format!(
        "invalid query `{raw_query}`; the parameters are prefix=PREFIX, after=KEY, values=true, \
         max_bytes=NUMBER and consistency=linearizable, lease, follower or stale"
    );
    Err(ApiError::new(ErrorCode::BadQuery, message))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::state::Command;

    #[test]
    fn pages_hold_what_fits_and_at_least_one_key_and_together_everything_once() {
        let mut state = KvState::default();
        let keys: Vec<String> = (0..40).map(|i| format!("k/{i:02}")).collect();
        for (index, key) in (1..).zip(&keys) {
            let value = Bytes::from(vec![b'x'; index as usize * 10]);
            state.apply(index, &Command::Put { key: key.clone(), value });
        }
        state.apply(100, &Command::Put { key: "other".to_owned(), value: Bytes::new() });
        for (max_bytes, values, pages) in [
            (Some(0), false, 40),
            (Some(68 * 10), false, 4),
            (Some(68 * 10 - 1), false, 5),
            (Some(300), true, 36),
            (None, true, 1),
            (Some(usize::MAX), false, 1),
        ] {
            let mut query = ListQuery { prefix: "k/".to_owned(), values, max_bytes, ..ListQuery::default() };
            let (mut seen, mut count) = (Vec::new(), 0);
            loop {
                let (found, more) = page(&state, &query);
                count += 1;
                seen.extend(found.iter().map(|(key, _)| key.to_string()));
                query.after = seen.last().cloned();
                if !more {
                    break;
                }
            }
            assert_eq!((&seen, count), (&keys, pages), "{max_bytes:?}, values: {values}");
        }
    }

    #[test]
    fn a_query_is_understood_as_it_is_written_and_what_is_no_text_is_refused() {
        let query = ListQuery {
            prefix: "ä/ +&=%".to_owned(),
            after: Some("ä/ +&=%\n".to_owned()),
            values: true,
            ..ListQuery::default()
        };
        assert_eq!(query_of(&query.path().parse().unwrap()).unwrap(), query);
        for wrong in ["prefix=%ff", "prefx=a", "max_bytes=-1", "values=perhaps"] {
            let error = query_of(&format!("/v1/keys?{wrong}").parse().unwrap()).unwrap_err();
            assert!(error.0.message.contains(wrong), "{}", error.0.message);
        }
    }
}
