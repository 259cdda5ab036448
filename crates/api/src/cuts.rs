//! The routes for cuts, backup and restore. The pages of a cut share the limits and encoders of scans, and are served
//! by `scan/cut.rs`.

mod audit;
pub(crate) mod query;

use crate::backend::{Backend, CutReply, CutRequest, SweepRequest};
use crate::metrics::RequestKind;
use crate::permissions::check_cut_permissions;
use crate::reply::{self, Access};
use crate::request::{self, Headers, malformed};
use crate::scan::Scans;
use crate::settings::ApiSettings;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use scatter_auth::{Caller, Permission};
use scatter_protocol::cut::{CutAction, CutKind, CutPart, CutScope};
use scatter_service::Problem;
use scatter_service::http::Body;
use serde_json::json;
use std::time::{Duration, Instant, SystemTime};

/// An operation of these routes. The text is the ID of a cut, not yet validated.
#[derive(Clone, Copy)]
pub(crate) enum CutOperation<'a> {
    Create,
    Mark,
    ListBoots,
    CheckContinuity,
    Read(&'a str),
    Renew(&'a str),
    Free(&'a str),
    RecordBackup,
    RecordRestorePoint,
    Unfollow,
    RaiseFloor,
}

impl<'a> CutOperation<'a> {
    /// Returns `None` for the path of another route. The error lists the methods that the path allows.
    pub(crate) fn of(method: &Method, path: &'a str) -> Option<Result<Self, &'static str>> {
        let only = |allowed: &'static str, operation| if method == allowed { Ok(operation) } else { Err(allowed) };
        Some(match path {
            "/v1/cuts" => only("POST", Self::Create),
            "/v1/marks" => only("POST", Self::Mark),
            "/v1/boots" => only("GET", Self::ListBoots),
            "/v1/continuity" => only("POST", Self::CheckContinuity),
            "/v1/last-backup" => only("PUT", Self::RecordBackup),
            "/v1/last-restore-point" => match *method {
                Method::PUT => Ok(Self::RecordRestorePoint),
                Method::DELETE => Ok(Self::Unfollow),
                _ => Err("PUT, DELETE"),
            },
            "/v1/version-floor" => only("POST", Self::RaiseFloor),
            _ => match (method, path.strip_prefix("/v1/cuts/")?) {
                (&Method::GET, id) => Ok(Self::Read(id)),
                (&Method::PUT, id) => Ok(Self::Renew(id)),
                (&Method::DELETE, id) => Ok(Self::Free(id)),
                _ => Err("GET, PUT, DELETE"),
            },
        })
    }

    pub(crate) const fn kind(self) -> RequestKind {
        match self {
            Self::Read(_) => RequestKind::CutPage,
            _ => RequestKind::Backup,
        }
    }

    const fn takes_range(self) -> bool {
        matches!(self, Self::Create | Self::Read(_) | Self::Renew(_) | Self::Free(_))
    }

    fn precheck(self, scope: Option<&CutScope>, caller: &Caller) -> Result<(), Problem> {
        Ok(match self {
            Self::RecordBackup | Self::RecordRestorePoint | Self::Unfollow => caller.precheck(Permission::Backup),
            Self::RaiseFloor => caller.precheck(Permission::Restore),
            _ => check_cut_permissions(scope, |permission| caller.precheck(permission)),
        }?)
    }
}

/// Answers one request of these routes.
pub(crate) struct Cuts<'a, B> {
    pub(crate) backend: &'a B,
    pub(crate) scans: &'a Scans<B>,
    pub(crate) settings: &'a ApiSettings,
    pub(crate) caller: &'a Caller,
}

impl<B: Backend> Cuts<'_, B> {
    pub(crate) async fn respond(
        &self,
        operation: CutOperation<'_>,
        head: &Parts,
        has_body: bool,
    ) -> Result<Response<Body>, Problem> {
        let query = head.uri.query().unwrap_or_default();
        let (scope, query) =
            if operation.takes_range() { query::split_scope(query, self.caller)? } else { (None, query.to_owned()) };
        operation.precheck(scope.as_ref(), self.caller)?;
        if has_body {
            return Err(malformed("this request takes no body; its parameters belong in the query"));
        }
        let deadline = Instant::now() + Headers::parse_unconditional(&head.headers)?.timeout(self.settings)?;
        // For PUT and POST, the server does not acquire the user's in-flight permit, so the handler must. A renewal
        // needs none, so that the user's other requests cannot end a cut.
        let needs_permit = matches!(
            operation,
            CutOperation::Create
                | CutOperation::Mark
                | CutOperation::CheckContinuity
                | CutOperation::RecordBackup
                | CutOperation::RecordRestorePoint
                | CutOperation::RaiseFloor
        );
        let _permit = if needs_permit { self.caller.acquire_permit()? } else { None };
        let query = Some(query.as_str());
        let action = match operation {
            CutOperation::Create => return self.create(query::create(scope, query, deadline)?).await,
            CutOperation::Mark => return self.create(query::mark(query, deadline)?).await,
            CutOperation::ListBoots => {
                request::no_parameters(query)?;
                let boots =
                    self.backend.boots(deadline).await.map_err(|failure| reply::failure(failure, Access::Read))?;
                let boots = Vec::from_iter(boots.iter().map(|boot| format!("{boot:016x}")));
                return Ok(reply::json(format!("{}\n", json!({ "boots": boots })).into_bytes()));
            }
            CutOperation::Read(id) => {
                return self.scans.cut_page(query::page(id, scope, query, deadline)?, &head.headers, self.caller).await;
            }
            CutOperation::CheckContinuity => query::continuity(query)?,
            CutOperation::Renew(id) => query::renew(id, scope.as_ref(), query)?,
            CutOperation::Free(id) => {
                request::no_parameters(query)?;
                CutAction::Free { id: query::id(id)? }
            }
            CutOperation::RecordBackup => query::last_backup(query)?,
            CutOperation::RecordRestorePoint => query::last_restore_point(query)?,
            CutOperation::Unfollow => {
                request::no_parameters(query)?;
                CutAction::RecordRestorePoint { age_ms: 0, every_ms: 0 }
            }
            CutOperation::RaiseFloor => query::floor(query)?,
        };
        self.sweep(SweepRequest { action: action.within(scope.as_ref()), deadline }).await
    }

    async fn create(&self, request: CutRequest) -> Result<Response<Body>, Problem> {
        let request = self.caller.authorize(request)?;
        let (kind, ttl, audit) = (request.kind, request.ttl, audit::for_cut(self.caller, &request));
        let is_range = request.scope.is_some();
        let reply = self.backend.take_cut(request).await.map_err(|failure| reply::failure(failure, Access::Read));
        let id = reply.as_ref().ok().map(|reply| reply.cut.id);
        let answer = reply.map(|reply| created(&reply, kind, ttl, is_range));
        if let Some(mut audit) = audit {
            if let Some(id) = id {
                audit.fields["cut"] = id.to_string().into();
            }
            audit.end(&answer);
        }
        answer
    }

    async fn sweep(&self, request: SweepRequest) -> Result<Response<Body>, Problem> {
        let request = self.caller.authorize(request)?;
        let audit = audit::for_sweep(self.caller, &request.action);
        // A sweep is idempotent, so it is as safe to retry as a read.
        let result = self.backend.sweep(request).await.map_err(|failure| reply::failure(failure, Access::Read));
        let answer = result.map(|()| reply::no_content());
        if let Some(audit) = audit {
            audit.end(&answer);
        }
        answer
    }
}

fn created(
    CutReply { cut, cluster, cluster_name }: &CutReply,
    kind: CutKind,
    ttl: Duration,
    is_range: bool,
) -> Response<Body> {
    let part = |CutPart { cursor, keys, bytes }: &CutPart| {
        let (start, end) = (cursor.from.to_string(), cursor.to.as_ref().map(ToString::to_string));
        let mut part = json!({ "cursor": query::cursor_text(cursor), "start": start, "end": end });
        // The estimates cover the whole group, which can have the keys of other users.
        if !is_range {
            part["keys"] = (*keys).into();
            part["bytes"] = (*bytes).into();
        }
        part
    };
    let mut document = json!({
        "version": cut.version.0,
        "mark": kind != CutKind::Plain,
        "time": humantime::format_rfc3339_millis(SystemTime::now()).to_string(),
        "cluster": cluster.to_string(),
        "cluster_name": cluster_name,
    });
    if kind == CutKind::MarkOnly {
        document["starts"] = cut.parts.iter().map(|part| part.cursor.from.to_string()).collect();
        let mut response = reply::json(format!("{document}\n").into_bytes());
        *response.status_mut() = StatusCode::CREATED;
        return response;
    }
    document["id"] = cut.id.to_string().into();
    document["ttl_ms"] = (ttl.as_millis() as u64).into();
    document["parts"] = cut.parts.iter().map(part).collect();
    reply::created(&document, format!("/v1/cuts/{}", cut.id))
}
