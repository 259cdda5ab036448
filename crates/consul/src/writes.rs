//! Turns `PUT /v1/kv`, `DELETE /v1/kv` and `PUT /v1/txn` into operations, and their plans into replies.

use crate::paths::Resolved;
use crate::plan::{Op, Refusal, Verb};
use crate::reply::{self, Answer, Row};
use crate::routes::{Call, check_default};
use crate::{input, layout};
use bytes::Bytes;
use http::StatusCode;
use scatter_api::adapter::{RequestKind, malformed};
use scatter_auth::Permission;
use scatter_protocol::scan::Scan;
use scatter_protocol::txn::MAX_TRANSACTION_BYTES;
use scatter_protocol::types::Version;
use scatter_service::http::{
    AuditGuard, BodyLimits, Lease, RequestBody, SMALL_REQUEST_BYTES, read_body, reject_content_encoding,
};
use scatter_service::{Kind, Problem, WriteOutcome};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

/// The maximum number of operations in a transaction. Each needs at most five native steps.
const MAX_OPS: usize = 128;

/// A transaction with more operations does not count as a lock release.
const MAX_RELEASE_OPS: usize = 8;

const VALUE_SETTING: &str = "api.maximum_value_bytes";

/// An item of a transaction. It is small without `kv`, because the number of items is checked after parsing.
#[derive(Deserialize)]
struct Item {
    kv: Option<Box<KvItem>>,
    node: Option<IgnoredAny>,
    service: Option<IgnoredAny>,
    check: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct KvItem {
    verb: String,
    key: String,
    value: Option<input::Binary>,
    flags: Option<u64>,
    index: Option<u64>,
    session: Option<String>,
    namespace: Option<String>,
    partition: Option<String>,
}

impl Item {
    fn into_op(self, max_value_bytes: usize) -> Result<Op, Problem> {
        let Self { kv: Some(kv), node: None, service: None, check: None } = self else {
            return Err(malformed("a transaction may have only `KV` operations"));
        };
        let KvItem { verb, key, value, flags, index, session, namespace, partition } = *kv;
        check_default(namespace).and(check_default(partition))?;
        let (index, session) = (Version(index.unwrap_or(0)), session.unwrap_or_default());
        let verb = match &*verb {
            "set" => Verb::Set,
            "cas" => Verb::Cas(index),
            "lock" => Verb::Lock(layout::session_id(&session)?),
            "unlock" => Verb::Unlock(layout::any_session_id(&session)?),
            "delete" => Verb::Delete,
            "delete-cas" => Verb::DeleteCas(index),
            "get" => Verb::Get,
            "get-or-empty" => Verb::GetOrEmpty,
            "check-index" => Verb::CheckIndex(index),
            "check-session" if session.is_empty() => Verb::CheckSession(None),
            "check-session" => Verb::CheckSession(Some(layout::any_session_id(&session)?)),
            "check-not-exists" => Verb::CheckNotExists,
            "get-tree" | "delete-tree" => {
                return Err(malformed(format!("`{verb}` is not supported in a transaction; use `?recurse`")));
            }
            _ => return Err(malformed(format!("the verb `{verb:.64}` is unknown"))),
        };
        let value = value.unwrap_or_default().0;
        if value.len() > max_value_bytes {
            let detail = format!("a value has more than {max_value_bytes} bytes (the setting `{VALUE_SETTING}`)");
            return Err(Problem::new(Kind::TooLarge, detail));
        }
        Ok(Op { verb, key: layout::key(&key)?, value: value.into(), flags: flags.unwrap_or(0) })
    }
}

fn parse_ops(text: Bytes, max_value_bytes: usize) -> Result<Vec<Op>, Problem> {
    let items = input::json::<Option<Vec<Item>>>(text)?.unwrap_or_default();
    if items.len() > MAX_OPS {
        return Err(Problem::new(Kind::TooLarge, format!("a transaction may have at most {MAX_OPS} operations")));
    }
    let ops = items.into_iter().map(|item| item.into_op(max_value_bytes)).collect::<Result<Vec<_>, _>>()?;
    let mut locks = ops.iter().map(|op| op.verb).filter(|verb| matches!(verb, Verb::Lock(_)));
    if locks.next().is_some_and(|first| locks.any(|other| other != first)) {
        return Err(malformed("all locks of a transaction must name the same session"));
    }
    Ok(ops)
}

impl Call<'_> {
    /// Reads the body, and returns it with its share of the memory for bodies.
    pub(crate) async fn upload(
        &mut self,
        mut body: RequestBody,
        maximum_bytes: usize,
        setting: Option<&'static str>,
    ) -> Result<(Bytes, Option<Lease>), Problem> {
        reject_content_encoding(self.headers)?;
        let budgets = self.host.budgets();
        let limits = BodyLimits { maximum_bytes, setting, idle: budgets.body_idle, deadline: self.deadline.into() };
        let read = read_body(&mut body, limits, budgets.bodies, &self.caller).await;
        self.refresh();
        read
    }

    pub(crate) async fn put(&mut self, path: Resolved, body: RequestBody) -> Answer {
        let (key, query) = (layout::key(&path.name)?, self.query);
        self.caller.precheck(Permission::Write(key.bytes()))?;
        let session = |name| query.get(name).map(Option::unwrap_or_default);
        let verb = match query.one_of(&["cas", "acquire", "release"])? {
            Some(name @ "acquire") => Verb::Lock(layout::session_id(&session(name)?)?),
            Some(name @ "release") => Verb::Unlock(layout::any_session_id(&session(name)?)?),
            _ => query.number("cas")?.map_or(Verb::Set, |index| Verb::Cas(Version(index))),
        };
        let flags = query.number("flags")?.unwrap_or(0);
        let (value, _memory) = self.upload(body, self.host.settings().maximum_value_bytes, Some(VALUE_SETTING)).await?;
        let op = Op { verb, key, value, flags };
        // Two contenders must not both win, each with another spelling of the key.
        match (verb, path.rival) {
            (Verb::Lock(id), Some(rival)) => self.write(&[op, Op::new(Verb::CheckLockable(id), rival)]).await,
            // A delete at index 0 fails if the key exists, and needs no permission to read.
            (Verb::Cas(Version(0)), Some(rival)) => {
                self.write(&[op, Op::new(Verb::DeleteCas(Version(0)), rival)]).await
            }
            _ => self.write(&[op]).await,
        }
    }

    pub(crate) async fn delete(&mut self, name: &str) -> Answer {
        if self.query.one_of(&["cas", "recurse"])? == Some("recurse") {
            self.kind = RequestKind::DeletePrefix;
            let whole = layout::prefix(name)?;
            self.caller.precheck(Permission::WriteRange(whole.bounds().into()))?;
            let prefix = whole.bounds().map(|(from, _)| String::from_utf8_lossy(from));
            let audit = AuditGuard::begin(&self.caller, "prefix_delete", json!({ "prefix": prefix }));
            let answer = Box::pin(self.delete_tree(whole)).await;
            audit.end(&answer);
            return answer;
        }
        let verb = self.query.number("cas")?.map_or(Verb::Delete, |index| Verb::DeleteCas(Version(index)));
        self.write(&[Op::new(verb, layout::key(name)?)]).await
    }

    async fn write(&self, ops: &[Op]) -> Answer {
        let _permit = self.caller.acquire_permit_for(self.is_urgent)?;
        match self.execute(ops).await?.refusals[..] {
            [] => Ok(reply::json("true")),
            [(_, refusal @ Refusal::InvalidSession), ..] => Err(Problem::new(Kind::Conflict, refusal.to_string())),
            _ => Ok(reply::json("false")),
        }
    }

    /// Deletes a range in pages, at the user's rate limit. Each page that makes progress restarts the timeout.
    async fn delete_tree(&mut self, whole: Scan) -> Answer {
        let _permit = self.caller.acquire_permit()?;
        let mut rest = self.delete_page(&whole).await?;
        let mut previous = whole;
        while let Some(scan) = rest {
            let next = async {
                tokio::select! {
                    biased;
                    () = self.caller.await_admission() => {}
                    () = self.host.closed() => return Err(Problem::new(Kind::NotReady, "the server is shutting down")),
                }
                if scan != previous {
                    self.refresh();
                }
                self.delete_page(&scan).await
            };
            rest = next.await.map_err(|problem| Problem {
                detail: format!("{}; some keys may have been deleted, so repeat the request", problem.detail).into(),
                outcome: Some(WriteOutcome::Unknown),
                ..problem
            })?;
            previous = scan;
        }
        Ok(reply::json("true"))
    }

    async fn delete_page(&self, scan: &Scan) -> Result<Option<Scan>, Problem> {
        let grant = self.caller.authorize(Permission::WriteRange(scan.bounds().into()))?;
        let page = self.page(&grant, scan.clone(), MAX_OPS as u32, true).await?;
        let keys = page.rows.iter().filter_map(|row| layout::key(layout::name(row.key)?).ok());
        let ops = Vec::from_iter(keys.map(|key| Op::new(Verb::Delete, key)));
        self.execute(&ops).await.map(|_| page.rest)
    }

    pub(crate) async fn transaction(&mut self, body: RequestBody) -> Answer {
        let (text, _memory) = self.upload(body, 2 * MAX_TRANSACTION_BYTES, None).await?;
        if text.len() > SMALL_REQUEST_BYTES {
            // This is no lock release, so a user over its share is refused before the parsing.
            drop(self.caller.acquire_permit()?);
        }
        let ops = parse_ops(text, self.host.settings().maximum_value_bytes)?;
        let releases = |op: &Op| matches!(op.verb, Verb::Unlock(_) | Verb::DeleteCas(_));
        self.is_urgent = ops.len() <= MAX_RELEASE_OPS && ops.iter().any(releases);
        let _permit = self.caller.acquire_permit_for(self.is_urgent)?;
        let plan = self.execute(&ops).await?;
        let mut document = json!({ "Results": null, "Errors": null });
        let status = if plan.refusals.is_empty() {
            let results = plan.results.iter().map(|(key, entry)| {
                json!({ "KV": Row::new(layout::name(key.bytes()).unwrap_or_default(), entry, entry.value.as_deref()) })
            });
            document["Results"] = results.collect::<Value>();
            StatusCode::OK
        } else {
            let errors = plan.refusals.iter().map(|(index, why)| json!({ "OpIndex": index, "What": why.to_string() }));
            document["Errors"] = errors.collect::<Value>();
            StatusCode::CONFLICT
        };
        // The keys of a transaction have no common index, so it reports the lowest.
        let mut response = reply::indexed(reply::json(document.to_string()), Version(0));
        *response.status_mut() = status;
        Ok(response)
    }
}
