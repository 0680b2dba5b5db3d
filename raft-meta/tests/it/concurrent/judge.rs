//! Checks a `History`. Its events are replayed in a model, and then all else must agree with them.

use std::collections::{BTreeMap, BTreeSet};

use raft_meta::api::Error;
use serde_json::{Value, json};

use super::load::{Call, History, Lease};
use crate::plain::{list, number, revision, written};

type Keys<'a> = BTreeMap<&'a str, &'a Value>;

macro_rules! ensure {
    ($holds:expr, $($words:tt)*) => {
        if !$holds {
            return Err(format!($($words)*));
        }
    };
}

fn key_of(event: &Value) -> &str {
    event["kv"]["key"].as_str().unwrap()
}

fn is_in(span: &Value, key: &str) -> bool {
    match (span["key"].as_str().unwrap(), span["range_end"].as_str()) {
        (start, Some(end)) => start <= key && (key < end || end == "\0"),
        (start, None) => start == key,
    }
}

/// An event without `prev_kv`, which a compaction may have taken.
fn bare(event: &Value) -> [&Value; 2] {
    [&event["type"], &event["kv"]]
}

/// The keys after each revision, and its events.
struct Model<'a>(BTreeMap<i64, (Keys<'a>, &'a [Value])>);

impl<'a> Model<'a> {
    fn of(events: &'a [Value]) -> Result<Self, String> {
        let (mut model, mut keys) = (BTreeMap::from([(1, (Keys::new(), &events[..0]))]), Keys::new());
        for (at, events) in (2..).zip(events.chunk_by(|one, other| written(one) == written(other))) {
            ensure!(written(&events[0]) == at, "revision {at} has no events");
            for event in events {
                let (key, kv) = (key_of(event), &event["kv"]);
                let before = if event["type"] == "DELETE" { keys.remove(key) } else { keys.insert(key, kv) };
                let (created, version) =
                    before.map_or((at, 0), |kv| (number(&kv["create_revision"]), number(&kv["version"])));
                let follows = kv["create_revision"] == created && kv["version"] == version + 1;
                ensure!(
                    if event["type"] == "DELETE" { before.is_some() } else { follows },
                    "{event} follows {before:?}"
                );
            }
            model.insert(at, (keys.clone(), events));
        }
        Ok(Self(model))
    }

    fn at(&self, revision: i64) -> Result<&(Keys<'a>, &'a [Value]), String> {
        self.0.get(&revision).ok_or_else(|| format!("revision {revision} was answered, and is lost"))
    }

    fn range(&self, span: &Value, revision: i64) -> Result<Vec<&'a Value>, String> {
        Ok(self.at(revision)?.0.iter().filter(|(key, _)| is_in(span, key)).map(|(_, kv)| *kv).collect())
    }

    /// Whether the revision `at` deletes exactly the keys that `span` had before it.
    fn deletes(&self, span: &Value, at: i64) -> Result<bool, String> {
        let deletion = |kv: &Value| json!(["DELETE", {"key": kv["key"], "mod_revision": at}]);
        let deletions = self.range(span, at - 1)?.into_iter().map(deletion);
        Ok(deletions.eq(self.at(at)?.1.iter().map(|it| json!(bare(it)))))
    }

    /// Whether the condition of a transaction holds after the revision `at`.
    fn holds(&self, transaction: &Value, at: i64) -> Result<bool, String> {
        let condition = &transaction["compare"][0];
        let stored = self.range(condition, at)?.first().map_or(0, |kv| number(&kv["mod_revision"]));
        Ok(condition["mod_revision"] == stored)
    }

    /// Returns whether the call has made its revision.
    fn check_answer(&self, call: &Call, answer: &Value) -> Result<bool, String> {
        let (Call { path, request, .. }, at) = (call, revision(answer));
        let is_write = *path == "kv/put" || answer["succeeded"] == true || answer["deleted"].is_number();
        let before = at - i64::from(is_write);
        self.at(at)?;
        let is_right = match *path {
            "kv/range" => {
                let kvs = self
                    .range(request, request["revision"].as_i64().filter(|asked| *asked > 0).unwrap_or(at))?;
                list(&answer["kvs"]).iter().eq(kvs.iter().copied())
                    && number(&answer["count"]) == kvs.len() as i64
            }
            "kv/deleterange" => {
                number(&answer["deleted"]) == self.range(request, before)?.len() as i64
                    && (!is_write || self.deletes(request, at)?)
            }
            "kv/txn" => is_write == self.holds(request, before)?,
            _ => true,
        };
        ensure!(is_right, "{path} {request} is answered with {answer}");
        Ok(is_write)
    }
}

fn puts_of(call: &Call) -> Vec<&Value> {
    match call.path {
        "kv/put" => vec![&call.request],
        _ => list(&call.request["success"]).iter().map(|op| &op["request_put"]).collect(),
    }
}

fn is_unknown(error: &Error) -> bool {
    *error == Error::TIMED_OUT || error.code == tonic::Code::Unknown
}

/// Each put that has happened was asked for, once, and not refused. Each answered one has happened.
fn check_puts(history: &History, model: &Model<'_>) -> Result<(), String> {
    let asked: BTreeMap<_, _> = history
        .calls
        .iter()
        .filter_map(|call| Some((puts_of(call).first()?["value"].as_str()?, call)))
        .collect();
    let mut made = BTreeMap::new();
    for (at, (_, events)) in
        model.0.iter().filter(|(_, (_, events))| events.first().is_some_and(|it| it["type"].is_null()))
    {
        let value = events[0]["kv"]["value"].as_str().unwrap();
        let call = asked.get(value).ok_or_else(|| format!("{value} was not written by a client"))?;
        let pair = |kv: &Value| json!([kv["key"], kv["value"]]);
        ensure!(
            puts_of(call).into_iter().map(pair).eq(events.iter().map(|it| pair(&it["kv"]))),
            "revision {at} is not {call:?}"
        );
        ensure!(
            call.path == "kv/put" || model.holds(&call.request, at - 1)?,
            "the condition of {call:?} is false"
        );
        ensure!(made.insert(value, *at).is_none(), "{value} was written twice");
        ensure!(call.answer.as_ref().err().is_none_or(is_unknown), "{call:?} was refused, and has happened");
    }
    for (value, call) in asked {
        let Ok(answer) = &call.answer else { continue };
        let expected = (call.path == "kv/put" || answer["succeeded"] == true).then(|| revision(answer));
        ensure!(made.get(value).copied() == expected, "{call:?} was not written as it says");
    }
    Ok(())
}

/// Each deletion that has happened was asked for by a call of its own that was not refused, or has ended a lease.
fn check_deletions(history: &History, model: &Model<'_>) -> Result<(), String> {
    let calls = || history.calls.iter().filter(|call| call.path == "kv/deleterange");
    let mut answered = BTreeSet::new();
    for answer in calls().filter_map(|call| call.answer.as_ref().ok()).filter(|it| it["deleted"].is_number())
    {
        ensure!(answered.insert(revision(answer)), "two calls have made the deletion {answer}");
    }
    let in_doubt: Vec<_> = calls().filter(|call| call.answer.as_ref().is_err_and(is_unknown)).collect();
    let (mut fitting, mut made) = (BTreeMap::new(), BTreeMap::new());
    for (&at, (_, events)) in &model.0 {
        let ends_lease = |event: &Value| history.leases.iter().any(|lease| lease.key == key_of(event));
        if events.iter().all(|it| it["type"] != "DELETE")
            || answered.contains(&at)
            || events.iter().all(ends_lease)
        {
            continue;
        }
        let fits =
            |call: &Call| call.start <= history.seen_at[&at] && model.deletes(&call.request, at) == Ok(true);
        fitting.insert(at, (0..in_doubt.len()).filter(|call| fits(in_doubt[*call])).collect());
        ensure!(assign(at, &fitting, &mut made, &mut BTreeSet::new()), "nobody has asked for {events:?}");
    }
    Ok(())
}

/// Finds one of the `fitting` calls for the revision `at`. Other revisions may get other calls for that. `made` has the
/// revision of each call.
fn assign(
    at: i64,
    fitting: &BTreeMap<i64, Vec<usize>>,
    made: &mut BTreeMap<usize, i64>,
    tried: &mut BTreeSet<usize>,
) -> bool {
    for &call in &fitting[&at] {
        if tried.insert(call)
            && made.get(&call).copied().is_none_or(|other| assign(other, fitting, made, tried))
        {
            made.insert(call, at);
            return true;
        }
    }
    false
}

/// A call sees all that was answered before it began, and a write comes after all that.
fn check_calls(history: &History, model: &Model<'_>) -> Result<usize, String> {
    let mut answered: Vec<_> =
        history.calls.iter().filter_map(|call| Some((call, call.answer.as_ref().ok()?))).collect();
    answered.sort_by_key(|(call, _)| call.end);
    let highest = answered.iter().scan(0, |highest, (_, answer)| {
        *highest = revision(answer).max(*highest);
        Some(*highest)
    });
    let highest: Vec<_> = [0].into_iter().chain(highest).collect();
    for (call, answer) in &answered {
        let known = highest[answered.partition_point(|(earlier, _)| earlier.end < call.start)];
        let least = known + i64::from(model.check_answer(call, answer)?);
        ensure!(
            revision(answer) >= least || call.request["serializable"] == true,
            "{call:?} began after revision {known}"
        );
    }
    Ok(answered.len())
}

fn check_watches(history: &History, model: &Model<'_>) -> Result<(), String> {
    let compactions = history.calls.iter().filter(|call| call.path == "kv/compaction");
    let compacted: Vec<_> = compactions.map(|call| number(&call.request["revision"])).collect();
    for watch in &history.watches {
        let (span, revisions) = (&watch.span, watch.start..watch.next);
        let due =
            history.events.iter().filter(|it| revisions.contains(&written(it)) && is_in(span, key_of(it)));
        let got = || watch.events.iter().map(written).collect::<Vec<_>>();
        ensure!(
            due.map(bare).eq(watch.events.iter().map(bare)),
            "the watcher of {span} in {revisions:?} has got {:?}",
            got()
        );
        let is_overtaken = |oldest| oldest > watch.next && compacted.contains(&oldest);
        ensure!(
            watch.compacted.is_none_or(is_overtaken),
            "the watcher at {} has ended for {:?}",
            watch.next,
            watch.compacted
        );
    }
    for event in history.watches.iter().flat_map(|watch| &watch.events).chain(&history.events) {
        let before = model.at(written(event) - 1)?.0.get(key_of(event)).copied();
        let may_lack_it = compacted.contains(&written(event));
        ensure!(
            event.get("prev_kv") == before || (may_lack_it && event["prev_kv"].is_null()),
            "{event} follows {before:?}"
        );
    }
    Ok(())
}

/// The key of each lease goes, and not too early. Returns how many there were.
fn check_leases(history: &History) -> Result<usize, String> {
    let mut expired = 0;
    for Lease { key, lasts_until } in &history.leases {
        let Some(last) = history.events.iter().rfind(|it| key_of(it) == key) else { continue };
        ensure!(last["type"] == "DELETE", "the lease of {key} never ends");
        ensure!(history.seen_at[&written(last)] >= *lasts_until, "the lease of {key} has ended too early");
        expired += 1;
    }
    Ok(expired)
}

/// What was checked, or what is wrong. The clients must have made `least_revisions`: a cluster that refuses all
/// would pass the other checks.
pub(crate) fn judge(history: &History, least_revisions: usize) -> Result<String, String> {
    let model = Model::of(&history.events)?;
    ensure!(model.0.len() > least_revisions, "there are only {} revisions", model.0.len());
    check_puts(history, &model)?;
    let answers = check_calls(history, &model)?;
    check_deletions(history, &model)?;
    check_watches(history, &model)?;
    let expired = check_leases(history)?;
    let (revisions, failed) = (model.0.len(), history.calls.len() - answers);
    let events: usize = history.watches.iter().map(|watch| watch.events.len()).sum();
    Ok(format!(
        "{revisions} revisions, {answers} answers, {failed} failed calls, {events} watched events, {expired} expired leases"
    ))
}
