//! Talking HTTP: one request, one answer, and what its failure means for the exit code.

use crate::address::Address;
use crate::answer::{self, Answer, Problem};
use crate::security::Proof;
use crate::{Exit, Failure};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use reqwest::header::{ACCEPT_ENCODING, AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Client, Method, RequestBuilder, Response, StatusCode};
use scatter_client::Key;
use scatter_tls::client;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

/// What a key's bytes are encoded as in a path: everything but letters, digits and what never needs it.
const PATH: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'~').remove(b'.').remove(b'/');

/// How much longer than the server this side waits, so that it is the server who says what became of a write.
const GRACE: Duration = Duration::from_secs(2);

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const ORDER_TIMEOUT: Duration = Duration::from_secs(90);

/// The variables that may name a proxy on the way to a server.
const PROXIES: [&str; 6] = ["http_proxy", "HTTP_PROXY", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"];

/// What kind of server is asked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Server {
    Gateway,
    Admin,
}

impl Server {
    const fn name(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Admin => "admin program",
        }
    }

    /// The variable that says where it is.
    pub(crate) const fn variable(self) -> &'static str {
        match self {
            Self::Gateway => "SCATTER_GATEWAY",
            Self::Admin => "SCATTER_ADMIN",
        }
    }

    /// How a person changes where it is.
    fn hint(self) -> String {
        let flag = match self {
            Self::Gateway => "--gateway",
            Self::Admin => "--admin",
        };
        format!("{flag} or ${} says where it is", self.variable())
    }
}

/// One server.
#[derive(Clone, Debug)]
pub(crate) struct Remote {
    server: Server,
    http: Client,
    address: Address,
    timeout: Option<Duration>,
}

/// What a failed request may have done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Effect {
    Reads,
    Writes,
}

impl Remote {
    pub(crate) fn new(
        server: Server,
        address: Address,
        proof: &Proof,
        timeout: Option<Duration>,
    ) -> Result<Self, Failure> {
        let usage = |text: String| Failure::new(Exit::Usage, text);
        let is_tls = address.base.starts_with("https:");
        // Who is sent elsewhere is to hear where, and a redirected write would become a read. What comes is to be shown as the
        // server wrote it.
        let mut headers = HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static("identity"))]);
        if let Some(token) = &proof.token {
            if !is_tls && !address.is_here {
                return Err(usage(format!("a token goes by https or to this machine alone, not to {}", address.shown)));
            }
            let mut value =
                HeaderValue::try_from(format!("Bearer {token}")).map_err(|error| usage(error.to_string()))?;
            value.set_sensitive(true);
            headers.insert(AUTHORIZATION, value);
        }
        let identity = proof.identity.as_ref().map(|(certificate, key)| (certificate.as_path(), key.as_path()));
        let tls = if is_tls { client::config(proof.authority.as_deref(), identity)? } else { client::without_roots() };
        let http = Client::builder().tcp_nodelay(true).redirect(Policy::none()).default_headers(headers);
        let http = if address.is_here { http.no_proxy() } else { http }.use_preconfigured_tls(tls);
        Ok(Self { server, http: http.build().map_err(|error| usage(error.to_string()))?, address, timeout })
    }

    /// The server's word on the caller. All programs answer it as the admin program answers questions.
    pub(crate) async fn own_rights(&self) -> Result<serde_json::Value, Failure> {
        let answer = self.send(self.question("/v1/auth"), Effect::Reads).await?;
        serde_json::from_slice(&answer.body).map_err(|_| self.foreign(answer.status, &answer.headers, Effect::Reads))
    }

    /// A request to the data API.
    pub(crate) fn data(&self, method: Method, key: &OsStr) -> Result<RequestBuilder, Failure> {
        let key = Key::new(key.as_bytes().to_vec()).map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
        let path = encoded_key(key.bytes())
            .ok_or_else(|| Failure::new(Exit::Usage, "the keys `.` and `..` cannot be written in a URL"))?;
        Ok(self.data_at(method, &format!("/{path}")))
    }

    /// The same for any key that a scan lists, those too that no path can name.
    pub(crate) fn data_of(&self, method: Method, key: &[u8]) -> RequestBuilder {
        self.data_at(method, &format!("/{}", encoded_key(key).unwrap_or_else(|| format!("?key={}", encoded(key)))))
    }

    /// A request whose address goes on with `rest` behind that of all keys.
    pub(crate) fn data_at(&self, method: Method, rest: &str) -> RequestBuilder {
        let timeout = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let request = self.http.request(method, format!("{}/v1/kv{rest}", self.address.base)).timeout(timeout + GRACE);
        request.header("Request-Timeout", format!("{}ms", timeout.as_millis()))
    }

    /// A question to the admin program.
    pub(crate) fn question(&self, path: &str) -> RequestBuilder {
        let timeout = self.timeout.unwrap_or(DEFAULT_TIMEOUT) + GRACE;
        self.http.get(format!("{}{path}", self.address.base)).timeout(timeout)
    }

    /// An order to the admin program.
    pub(crate) fn order(&self, path: &str, body: &serde_json::Value) -> RequestBuilder {
        let timeout = self.timeout.unwrap_or(ORDER_TIMEOUT) + GRACE;
        self.http.post(format!("{}{path}", self.address.base)).timeout(timeout).json(body)
    }

    /// Sends a request and takes the whole answer. Anything but success is a failure with the right exit code.
    pub(crate) async fn send(&self, request: RequestBuilder, effect: Effect) -> Result<Answer, Failure> {
        self.finish(self.begin(request, effect).await?, effect).await
    }

    /// The first half of [`Self::send`]: returns once the response's head has arrived.
    pub(crate) async fn begin(&self, request: RequestBuilder, effect: Effect) -> Result<Response, Failure> {
        request.send().await.map_err(|error| self.unsent(&error, effect))
    }

    /// The second half of [`Self::send`]: reads and checks the response.
    pub(crate) async fn finish(&self, response: Response, effect: Effect) -> Result<Answer, Failure> {
        let (status, headers) = (response.status(), response.headers().clone());
        let is_page = response.url().path().ends_with("/v1/kv") && answer::is_page(status, &headers);
        let like = if response.url().path().ends_with("/v1/auth") && !is_key(response.url()) {
            Server::Admin
        } else {
            self.server
        };
        if !is_page && !answer::is_own(like, status, &headers) {
            return Err(self.foreign(status, &headers, effect));
        }
        if let Some(encoding) = answer::encoding(&headers) {
            let text = format!("somebody on the way from {} made {encoding} of its answer", self.address.shown);
            return Err(self.unheard(text, effect, Exit::Error));
        }
        let body = response.bytes().await.map_err(|error| self.broken_off(&error, effect))?;
        if status.is_success() {
            return Ok(Answer { status, headers, body });
        }
        let Some(problem) = Problem::read(&body) else { return Err(self.foreign(status, &headers, effect)) };
        if problem.is_unknown_path() {
            let text = format!("{} is no {}: {}", self.address.shown, self.server.name(), problem.detail);
            return Err(Failure::new(Exit::Error, format!("{text}; {}", self.server.hint())));
        }
        Err(problem.failure(status, effect))
    }

    /// What it means that somebody else answered.
    pub(crate) fn foreign(&self, status: StatusCode, headers: &HeaderMap, effect: Effect) -> Failure {
        let (name, told) = (self.server.name(), answer::description(status, headers));
        let text = format!("{} answers, but is no Scatter {name}: {told}; {}", self.address.shown, self.hint());
        let exit = answer::foreign_exit(status, effect);
        if exit == Exit::Unknown { self.unheard(text, effect, exit) } else { Failure::new(exit, text) }
    }

    /// What a request that brought no reply means.
    fn unsent(&self, error: &reqwest::Error, effect: Effect) -> Failure {
        let (name, cause, place) = (self.server.name(), cause(error), &self.address.shown);
        if error.is_builder() {
            return Failure::new(Exit::Usage, format!("this cannot be asked over HTTP: {cause}"));
        }
        if error.is_connect() {
            let text = format!("cannot reach the {name} at {place}: {cause}; {}", self.hint());
            // Somebody is there, and trying again will not help.
            return Failure::new(if client::is_mismatch(error) { Exit::Usage } else { Exit::Unavailable }, text);
        }
        self.unheard(format!("no answer from the {name} at {place}: {cause}"), effect, Exit::Unavailable)
    }

    /// What an answer means whose end is missing.
    fn broken_off(&self, error: &reqwest::Error, effect: Effect) -> Failure {
        let text =
            format!("the answer of the {} at {} breaks off: {}", self.server.name(), self.address.shown, cause(error));
        self.unheard(text, effect, Exit::Unavailable)
    }

    /// The server's own word is missing: what was to be written may be. A read ends with `otherwise`.
    fn unheard(&self, text: String, effect: Effect, otherwise: Exit) -> Failure {
        match effect {
            Effect::Reads => Failure::new(otherwise, text),
            Effect::Writes => Failure::new(Exit::Unknown, format!("{text}; it may have happened all the same")),
        }
    }

    /// How a person changes who is asked.
    fn hint(&self) -> String {
        let hint = self.server.hint();
        let is_set = |name: &&&str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        match PROXIES.iter().find(is_set).filter(|_| !self.address.is_here) {
            Some(variable) => format!("{hint}, and ${variable} names a proxy for all but $no_proxy"),
            None => hint,
        }
    }
}

fn is_key(url: &reqwest::Url) -> bool {
    url.path().contains("/v1/kv/")
}

/// The last cause: what a person can do something about. Those above it name libraries.
fn cause(error: &reqwest::Error) -> String {
    client::cause(error, "the file of --authority or $SCATTER_AUTHORITY")
}

/// A key as it stands in a path; `None` for the two keys that no URL can name. A segment of one or two dots, encoded or
/// not, is a step in the path and not a name, so slashes beside one are encoded and it becomes part of a longer segment.
pub(crate) fn encoded_key(key: &[u8]) -> Option<String> {
    if key == b"." || key == b".." {
        return None;
    }
    let text = percent_encode(key, PATH).to_string();
    let steps = text.split('/').any(|segment| segment == "." || segment == "..");
    Some(if steps { text.replace('/', "%2F") } else { text })
}

/// Any text as it stands in a query or in one segment of a path.
pub(crate) fn encoded(text: &[u8]) -> String {
    percent_encode(text, NON_ALPHANUMERIC).to_string()
}

pub(crate) fn header<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

#[cfg(test)]
mod tests {
    use super::*;
    use reqwest::Url;

    #[test]
    fn keys_are_encoded_for_paths() {
        for (key, path) in [
            (&b"users/42"[..], "users/42"),
            (b"a b?c#d%e", "a%20b%3Fc%23d%25e"),
            (b"\xff\x00", "%FF%00"),
            (b"a/../b", "a%2F..%2Fb"),
            (b"../..", "..%2F.."),
            (b"a..b/.c", "a..b/.c"),
            (b"//", "//"),
        ] {
            assert_eq!(encoded_key(key).as_deref(), Some(path));
            let url = Url::parse(&format!("http://a/v1/kv/{path}")).expect("a URL");
            assert_eq!(url.path(), format!("/v1/kv/{path}"), "it reaches the server as it is");
        }
        assert_eq!((encoded_key(b"."), encoded_key(b"..")), (None, None));
    }
}
