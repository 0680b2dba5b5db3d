//! Says what stands out in a cluster's activity. These are hints for an operator, and no decision depends on them.

use super::activity::{Activity, HotSpot, NodeActivity, RequestSummary};

/// A disk is slow if its mean sync takes this long.
const SLOW_SYNC_MS: f64 = 50.0;
/// It is also slow if a sync takes this long, and several times as long as on the typical other node.
const SUSPICIOUS_SYNC_MS: f64 = 10.0;
const SUSPICIOUS_SYNC_FACTOR: f64 = 4.0;
/// A caller, key, prefix or group stands out with this share of the load or of the requests, unless it is alone.
const HOT_SHARE: f64 = 0.5;
/// With less load than this, about the same in small requests per second, nothing is hot.
const MIN_HOT_LOAD: f64 = 20.0;
/// Reads or writes are slow if their 99th percentile is this high.
const SLOW_P99_MS: f64 = 100.0;
/// Failures are mentioned if they are this share of the requests.
const NOTABLE_FAILURE_SHARE: f64 = 0.01;

pub(super) fn findings(activity: &Activity) -> Vec<String> {
    let mut findings = Vec::new();
    for node in &activity.nodes {
        findings.extend(slow_disk(node, &activity.nodes));
    }
    findings.extend(hot_caller(activity));
    findings.extend(hot_data(activity));
    for (kind, summary) in [("writes", &activity.writes), ("reads", &activity.reads)] {
        findings.extend(failures(kind, summary));
        findings.extend(high_latency(kind, summary));
    }
    findings
}

fn slow_disk(node: &NodeActivity, nodes: &[NodeActivity]) -> Option<String> {
    let sync_ms = node.sync_ms?;
    let mut others: Vec<f64> =
        nodes.iter().filter(|other| other.id != node.id).filter_map(|other| other.sync_ms).collect();
    others.sort_by(f64::total_cmp);
    let typical_ms = others.get(others.len().saturating_sub(1) / 2).copied();
    let comparison = match typical_ms {
        Some(typical_ms)
            if sync_ms >= SUSPICIOUS_SYNC_MS && sync_ms >= SUSPICIOUS_SYNC_FACTOR * typical_ms =>
        {
            format!(", against {typical_ms:.1} ms on the other nodes")
        }
        _ if sync_ms >= SLOW_SYNC_MS => String::new(),
        _ => return None,
    };
    // The status page recognizes this beginning.
    Some(format!("The disk of node {} is slow: a log sync takes {sync_ms:.0} ms{comparison}.", node.id))
}

fn hot_caller(activity: &Activity) -> Option<String> {
    let (caller, part) = hottest(activity, &activity.callers, is_another)?;
    Some(format!("One caller causes {part}: {}.", caller.name))
}

/// Names the most specific of a hot key, prefix and group.
fn hot_data(activity: &Activity) -> Option<String> {
    if let Some((keys, part)) = hottest(activity, &activity.keys, is_another) {
        let what = if keys.name.ends_with('*') { "range" } else { "key" };
        return Some(describe_hot(what, keys, &part));
    }
    if let Some((prefix, part)) = hottest(activity, &activity.prefixes, is_disjoint) {
        return Some(describe_hot("prefix", prefix, &part));
    }
    if activity.groups.len() <= 2 {
        return None;
    }
    let (group, part) = hottest(activity, &activity.groups, is_another)?;
    Some(format!("Group {} gets {part}.", group.name))
}

fn describe_hot(what: &str, spot: &HotSpot, part: &str) -> String {
    let place = match spot.group {
        Some(group @ 1..) => format!(", all in group {group}"),
        _ => String::new(),
    };
    format!("The {what} {} gets {part}{place}.", spot.name)
}

/// The last of `spots` that has most of the load, or else most of the requests, provided that another one `competes` with it.
/// Also returns its part in words. The load alone can mislead, because on a starved CPU every query seems expensive.
fn hottest<'a>(
    activity: &Activity,
    spots: &'a [HotSpot],
    competes: fn(&str, &str) -> bool,
) -> Option<(&'a HotSpot, String)> {
    let has_competitor = |hot: &HotSpot| spots.iter().any(|other| competes(&hot.name, &other.name));
    let by_load = spots.iter().rfind(|spot| spot.share > HOT_SHARE && spot.load >= MIN_HOT_LOAD);
    if let Some(hot) = by_load.filter(|hot| has_competitor(hot)) {
        return Some((hot, format!("{} of the load", percent(hot.share))));
    }
    let total_per_s = activity.reads.per_s + activity.writes.per_s;
    let per_s = |spot: &HotSpot| spot.reads_per_s + spot.writes_per_s;
    let hot =
        spots.iter().rfind(|spot| per_s(spot) > HOT_SHARE * total_per_s && per_s(spot) >= MIN_HOT_LOAD)?;
    has_competitor(hot).then(|| (hot, format!("{} of the requests", percent(per_s(hot) / total_per_s))))
}

fn is_another(name: &str, other: &str) -> bool {
    name != other
}

fn is_disjoint(prefix: &str, other: &str) -> bool {
    !prefix.starts_with(other) && !other.starts_with(prefix)
}

fn failures(kind: &str, summary: &RequestSummary) -> Option<String> {
    if summary.failed_per_s == 0.0 || summary.failed_per_s < NOTABLE_FAILURE_SHARE * summary.per_s {
        return None;
    }
    Some(format!(
        "{} of the {kind} fail, or their callers give up.",
        percent(summary.failed_per_s / summary.per_s)
    ))
}

fn high_latency(kind: &str, summary: &RequestSummary) -> Option<String> {
    let p99_ms = summary.p99_ms.filter(|p99_ms| *p99_ms >= SLOW_P99_MS)?;
    let (stage, _) = summary.stages.longest();
    let cause = match stage {
        "queue" => "waiting for a leader, for disk space, or behind other requests",
        "forward" => "on the network between nodes, or waiting for a node that does not answer",
        "commit" => "waiting for the disks, network and CPUs of a majority",
        "apply" => "waiting for the application to apply commands",
        "confirm" => "waiting for the leader's confirmation, or for the replica to catch up",
        "query" => "reading the state",
        _ => "in the application's handlers",
    };
    Some(format!(
        "The slowest 1% of the {kind} take {p99_ms:.0} ms or more. Most time is spent in {stage}: {cause}."
    ))
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spots(shares: &[(&str, f64)]) -> Vec<HotSpot> {
        let mut spots = Vec::new();
        for (name, share) in shares {
            spots.push(HotSpot {
                name: (*name).to_owned(),
                share: *share,
                load: share * 1_000.0,
                ..HotSpot::default()
            });
        }
        spots
    }

    fn with_syncs(sync_ms: &[f64]) -> Activity {
        let mut activity = Activity::default();
        for (id, sync_ms) in (1..).zip(sync_ms) {
            activity.nodes.push(NodeActivity { id, sync_ms: Some(*sync_ms), ..NodeActivity::default() });
        }
        activity
    }

    #[test]
    fn a_disk_is_slow_if_it_is_much_slower_than_the_others_or_very_slow() {
        for (sync_ms, slow_count) in [
            (&[0.2, 0.3, 5.0][..], 0),
            (&[12.0, 14.0, 20.0], 0),
            (&[1.0, 30.0, 30.0], 2),
            (&[80.0], 1),
            (&[60.0; 3], 3),
        ] {
            assert_eq!(findings(&with_syncs(sync_ms)).len(), slow_count, "{sync_ms:?}");
        }
        let expected =
            "The disk of node 2 is slow: a log sync takes 25 ms, against 1.0 ms on the other nodes.";
        assert_eq!(findings(&with_syncs(&[1.0, 25.0, 2.0])), [expected]);
    }

    #[test]
    fn the_only_caller_and_a_prefix_that_all_keys_share_are_not_hot() {
        let activity = Activity {
            callers: spots(&[("10.0.0.1", 1.0)]),
            prefixes: spots(&[("/registry/", 1.0), ("/registry/pods/", 0.4), ("/registry/leases/", 0.4)]),
            ..Activity::default()
        };
        assert!(findings(&activity).is_empty());
    }

    #[test]
    fn a_caller_with_most_requests_is_named_even_if_others_have_more_load() {
        let mut activity = Activity { callers: spots(&[("a", 0.45), ("b", 0.4)]), ..Activity::default() };
        activity.writes.per_s = 100.0;
        activity.callers[1].writes_per_s = 73.0;
        assert_eq!(findings(&activity), ["One caller causes 73% of the requests: b."]);
    }

    #[test]
    fn a_scan_of_a_prefix_is_not_called_a_key() {
        let activity = Activity { keys: spots(&[("/jobs/*", 0.9), ("/jobs/1", 0.1)]), ..Activity::default() };
        assert_eq!(findings(&activity), ["The range /jobs/* gets 90% of the load."]);
    }

    #[test]
    fn the_longest_hot_prefix_is_named() {
        let prefixes = spots(&[("/registry/", 1.0), ("/registry/pods/", 0.7), ("/registry/leases/", 0.3)]);
        let activity = Activity { prefixes, ..Activity::default() };
        assert_eq!(findings(&activity), ["The prefix /registry/pods/ gets 70% of the load."]);
    }
}
