//! The `tracing` spans of a request, and the W3C trace context that links them across nodes.

use std::sync::Arc;

use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use tracing::field::Empty;
use tracing::{Span, debug_span};

use super::stages::Stage;

const TARGET: &str = "openraft_node::requests";
const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");

/// Connects the node's request spans with those of other processes. See
/// [`NodeBuilder::trace_propagator`](crate::NodeBuilder::trace_propagator).
///
/// The node calls it only for spans that are enabled. Neither method may block.
pub trait TracePropagator: Send + Sync + 'static {
    /// Makes the span that `headers` name, usually in `traceparent`, the parent of the new `span`.
    fn extract(&self, headers: &HeaderMap, span: &Span);

    /// Adds the headers that name `span` to a request that is about to be forwarded.
    fn inject(&self, span: &Span, headers: &mut HeaderMap);
}

pub(super) type Propagator = Option<Arc<dyn TracePropagator>>;

/// A request's part in a trace.
pub(super) struct Trace {
    pub(super) span: Span,
    /// The caller's `traceparent`, if it is valid.
    parent: Option<HeaderValue>,
}

impl Trace {
    pub(super) const NONE: Self = Self { span: Span::none(), parent: None };

    /// `headers` are those of the request, if it came from another process.
    pub(super) fn begin(node: u64, headers: Option<&HeaderMap>, propagator: &Propagator) -> Self {
        let span = debug_span!(
            target: TARGET,
            "request",
            id = node,
            operation = Empty,
            key = Empty,
            by = Empty,
            group = Empty,
            outcome = Empty,
            trace_id = Empty,
        );
        let Some(headers) = headers else { return Self { span, parent: None } };
        let parent = headers.get(TRACEPARENT).filter(|parent| trace_id_in(parent).is_some()).cloned();
        let trace = Self { span, parent };
        if !trace.span.is_disabled() {
            trace.span.record("trace_id", trace.id());
            if let Some(propagator) = propagator {
                propagator.extract(headers, &trace.span);
            }
        }
        trace
    }

    /// The id of the caller's trace.
    pub(super) fn id(&self) -> Option<&str> {
        trace_id_in(self.parent.as_ref()?)
    }

    pub(super) fn stage_span(&self, stage: Stage) -> Span {
        let request = &self.span;
        match stage {
            _ if request.is_disabled() => Span::none(),
            Stage::Forward => debug_span!(target: TARGET, parent: request, "forward"),
            Stage::Commit => debug_span!(target: TARGET, parent: request, "commit"),
            Stage::Apply => debug_span!(target: TARGET, parent: request, "apply"),
            Stage::Confirm => debug_span!(target: TARGET, parent: request, "confirm"),
            Stage::Query => debug_span!(target: TARGET, parent: request, "query"),
            Stage::Queue | Stage::Response => Span::none(),
        }
    }

    /// The headers for a request that is forwarded in `forward_span`. Without a propagator, they name the caller's span.
    pub(super) fn headers_for(&self, forward_span: &Span, propagator: &Propagator) -> HeaderMap {
        let mut headers = HeaderMap::new();
        if let Some(parent) = &self.parent {
            headers.insert(TRACEPARENT, parent.clone());
        }
        if let Some(propagator) = propagator
            && !forward_span.is_disabled()
        {
            propagator.inject(forward_span, &mut headers);
        }
        headers
    }
}

/// Parses `VERSION-TRACE-PARENT-FLAGS` (W3C Trace Context, 3.2), and returns the trace id.
fn trace_id_in(traceparent: &HeaderValue) -> Option<&str> {
    /// Later versions may add fields, but there is no reason to pass on a long header.
    const MAX_BYTES: usize = 128;
    let mut fields = traceparent.to_str().ok()?.split('-');
    let version = fields.next().filter(|version| is_hex(version, 2) && *version != "ff")?;
    let trace_id = fields.next().filter(|id| is_id(id, 32))?;
    fields.next().filter(|id| is_id(id, 16))?;
    fields.next().filter(|flags| is_hex(flags, 2))?;
    if traceparent.len() > MAX_BYTES || (version == "00" && fields.next().is_some()) {
        return None;
    }
    Some(trace_id)
}

fn is_hex(field: &str, digits: usize) -> bool {
    field.len() == digits && field.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_id(field: &str, digits: usize) -> bool {
    is_hex(field, digits) && field.bytes().any(|digit| digit != b'0')
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{Rng, SeedableRng};

    use super::*;

    fn parse(text: &[u8]) -> Option<String> {
        trace_id_in(&HeaderValue::from_bytes(text).ok()?).map(str::to_owned)
    }

    #[test]
    fn a_traceparent_is_accepted_whole_and_refused_with_any_byte_missing_added_or_replaced() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..500 {
            let trace_id = format!("{:032x}", random.random::<u128>() | 1);
            let valid = format!("00-{trace_id}-{:016x}-01", random.random::<u64>() | 1).into_bytes();
            assert_eq!(parse(&valid), Some(trace_id));

            let position = random.random_range(0..valid.len());
            let mut shorter = valid.clone();
            shorter.remove(position);
            let mut longer = valid.clone();
            longer.insert(position, random.random());
            let mut replaced = valid;
            replaced[position] = random.random_range(b'g'..=u8::MAX);
            for invalid in [shorter, longer, replaced] {
                assert_eq!(parse(&invalid), None, "{}", invalid.escape_ascii());
            }
        }
    }

    #[test]
    fn ids_of_zeros_are_invalid_and_only_later_versions_may_have_more_fields() {
        let trace_id = "1".repeat(32);
        let parent_id = "2".repeat(16);
        assert!(parse(format!("01-{trace_id}-{parent_id}-00-more").as_bytes()).is_some());
        for invalid in [
            format!("00-{trace_id}-{parent_id}-00-more"),
            format!("ff-{trace_id}-{parent_id}-00"),
            format!("00-{}-{parent_id}-00", "0".repeat(32)),
            format!("00-{trace_id}-{}-00", "0".repeat(16)),
        ] {
            assert_eq!(parse(invalid.as_bytes()), None, "{invalid}");
        }
    }
}
