//! The first look at each request of a connection: who asks, by which way, and whether within its limits.

use super::cors::Cors;
use super::{Body, head};
use crate::guard::Guard;
use crate::problem::{Kind, Problem, WriteOutcome};
use http::header::{AUTHORIZATION, CONNECTION, HeaderMap, HeaderValue};
use http::{Method, Request, Response};
use scatter_auth::{Caller, Credentials, Turn, Visit};
use scatter_tls::{Mode, Port, Stream};

/// The paths that supervisors ask for. They take no credential, count against no limit, and are answered without TLS too.
const PROBES: [&str; 2] = ["/livez", "/readyz"];

/// The parameters in which other servers take tokens.
const TOKEN_PARAMETERS: [&str; 2] = ["token", "access_token"];

/// One connection's.
pub(super) struct Door {
    visit: Visit,
    /// It is plain, and TLS is required.
    is_exposed: bool,
}

/// A request that may go to the handler.
pub(super) struct Admitted {
    pub(super) caller: Caller,
    /// Held until it is answered.
    pub(super) _turn: Option<Turn>,
}

impl Door {
    pub(super) fn new(guard: &Guard, stream: &Stream) -> Self {
        let from = stream.socket().peer_addr().ok().map(|address| address.ip().to_canonical());
        let is_exposed = !stream.is_tls() && guard.tls().mode(Port::Http) == Mode::Require;
        Self { visit: guard.auth().visit(stream.peer(), from), is_exposed }
    }

    /// Admits a request and removes its credential, so that no handler sees it. `Err` is the reply to a request that
    /// does not reach the handler: a refusal or a CORS preflight.
    pub(super) fn admit<B>(
        &mut self,
        guard: &Guard,
        hosts: &[String],
        cors: &Cors,
        request: &mut Request<B>,
    ) -> Result<Admitted, Box<Response<Body>>> {
        if !self.is_exposed
            && let Some(reply) = cors.preflight(request)
        {
            return Err(Box::new(reply));
        }
        let admitted = self.look(guard, hosts, cors, request);
        request.headers_mut().remove(AUTHORIZATION);
        admitted.map_err(|problem| {
            let is_safe = request.method().is_safe();
            Box::new(if is_safe { problem } else { problem.with_outcome(WriteOutcome::NotApplied) }.response())
        })
    }

    fn look<B>(
        &mut self,
        guard: &Guard,
        hosts: &[String],
        cors: &Cors,
        request: &Request<B>,
    ) -> Result<Admitted, Problem> {
        let (auth, path, credentials) = (guard.auth(), request.uri().path(), credentials(request.headers()));
        let is_probe = PROBES.contains(&path);
        let closing = |problem: Problem| problem.with_header(CONNECTION, HeaderValue::from_static("close"));
        let parameters = request.uri().query().filter(|_| auth.mode() != scatter_auth::Mode::Off).unwrap_or_default();
        let mut waits = false;
        for (name, value) in parameters.split('&').filter_map(|pair| pair.split_once('=')) {
            if TOKEN_PARAMETERS.contains(&name) {
                let header = format!("Bearer {value}");
                auth.exposed(
                    Credentials::One(header.as_bytes()),
                    self.visit.from(),
                    "it came in a URL, and is to be replaced",
                );
                return Err(Problem::new(
                    Kind::Malformed,
                    "tokens go into the header `Authorization: Bearer`, not into a URL",
                ));
            }
            waits |= name == "wait";
        }
        if self.is_exposed {
            auth.exposed(credentials, self.visit.from(), "it came over plain HTTP, and is to be replaced");
            if !is_probe {
                let detail =
                    "this port speaks HTTPS alone (`tls.http`); a token that came with this request is exposed";
                return Err(closing(Problem::new(Kind::Malformed, detail)));
            }
        }
        head::check(request)?;
        if is_probe {
            return Ok(Admitted { caller: self.visit.caller(Credentials::None), _turn: None });
        }
        // No page has a token that it was not given, and the page itself holds nothing.
        let has_proof =
            auth.mode() == scatter_auth::Mode::On && (path == "/" || !matches!(credentials, Credentials::None));
        // A page cannot forge its origin, not even by DNS rebinding, so a listed one may use any host name.
        if !matches!(cors, Cors::Listed(_)) {
            head::check_browser(request, hosts, has_proof)?;
        }
        let caller = self.visit.caller(credentials);
        self.visit.seat(&caller).map_err(|refusal| closing(refusal.into()))?;
        Ok(Admitted { _turn: caller.admit(waits || is_upload(request.method()))?, caller })
    }
}

/// Whether the handler reads the request's body. It takes the turn afterwards, so a stalled upload holds none.
pub(super) const fn is_upload(method: &Method) -> bool {
    matches!(*method, Method::PUT | Method::POST)
}

fn credentials(headers: &HeaderMap) -> Credentials<'_> {
    let mut all = headers.get_all(AUTHORIZATION).iter();
    match (all.next(), all.next()) {
        (None, _) => Credentials::None,
        (Some(one), None) => Credentials::One(one.as_bytes()),
        (Some(_), Some(_)) => Credentials::Several,
    }
}
