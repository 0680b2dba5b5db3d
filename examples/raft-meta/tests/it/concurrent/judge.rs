//! Checks a `History`. Its events are replayed in a model, and then all else must agree with them.

use std::collections::BTreeMap;

use raft_meta::api::Error;
use serde_json::{Value, json};

use super::load::{Call, History};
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

    /// Returns whether the call has made its revision.
    fn check_answer(&self, call: &Call, answer: &Value) -> Result<bool, String> {
        let (Call { path, request, .. }, at) = (call, revision(answer));
        let is_write = *path == "kv/put" || answer["succeeded"] == true || answer["deleted"].is_number();
        let (before, events) = (at - i64::from(is_write), self.at(at)?.1);
        let is_right = match *path {
            "kv/range" => {
                let kvs = self
                    .range(request, request["revision"].as_i64().filter(|asked| *asked > 0).unwrap_or(at))?;
                list(&answer["kvs"]).iter().eq(kvs.iter().copied())
                    && number(&answer["count"]) == kvs.len() as i64
            }
            "kv/deleterange" => {
                let doomed = self.range(request, before)?;
                let deletions =
                    doomed.iter().map(|kv| json!(["DELETE", {"key": kv["key"], "mod_revision": at}]));
                number(&answer["deleted"]) == doomed.len() as i64
                    && (!is_write || deletions.eq(events.iter().map(|it| json!(bare(it)))))
            }
            "kv/txn" => {
                let condition = &request["compare"][0];
                let stored =
                    self.range(condition, before)?.first().map_or(0, |kv| number(&kv["mod_revision"]));
                is_write == (condition["mod_revision"] == stored)
            }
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
        ensure!(made.insert(value, *at).is_none(), "{value} was written twice");
        let is_unknown = |error: &Error| *error == Error::TIMED_OUT || error.code == tonic::Code::Unknown;
        ensure!(call.answer.as_ref().err().is_none_or(is_unknown), "{call:?} was refused, and has happened");
    }
    for (value, call) in asked {
        let Ok(answer) = &call.answer else { continue };
        let expected = (call.path == "kv/put" || answer["succeeded"] == true).then(|| revision(answer));
        ensure!(made.get(value).copied() == expected, "{call:?} was not written as it says");
    }
    Ok(())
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

/// What was checked, or what is wrong.
pub(crate) fn judge(history: &History) -> Result<String, String> {
    let model = Model::of(&history.events)?;
    check_puts(history, &model)?;
    let answers = check_calls(history, &model)?;
    check_watches(history, &model)?;
    let mut expired = 0;
    for lease in &history.leases {
        if let Some(end) = history.events.iter().find(|it| it["type"] == "DELETE" && key_of(it) == lease.key)
        {
            ensure!(
                history.seen_at[&written(end)] >= lease.lasts_until,
                "the lease of {} has ended too early",
                lease.key
            );
            expired += 1;
        }
    }
    let (revisions, failed) = (model.0.len(), history.calls.len() - answers);
    let events: usize = history.watches.iter().map(|watch| watch.events.len()).sum();
    Ok(format!(
        "{revisions} revisions, {answers} answers, {failed} failed calls, {events} watched events, {expired} expired leases"
    ))
}
