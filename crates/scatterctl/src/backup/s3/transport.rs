//! Sends the HTTP requests of `object_store`, limits the responses, and decides which errors are temporary.

use super::retry::TEMPORARY;
use super::xml;
use crate::backup::manifest;
use crate::response::header;
use http::response::Parts;
use http::{HeaderName, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use reqwest::redirect::Policy;
use reqwest::{Body, Client};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of one request, which transfers at most one file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// The maximum size of an error response, or of one page of a listing.
const MAX_XML_BYTES: usize = 16 << 20;
const MAX_MESSAGE_CHARS: usize = 500;
const USER_AGENT: &str = concat!("scatterctl/", env!("CARGO_PKG_VERSION"));

const PERMANENT: HttpErrorKind = HttpErrorKind::InvalidRequest;
/// The temporary errors that S3 and STS report with status 400 or 409.
const TEMPORARY_CODES: [&str; 6] = [
    "RequestTimeout",
    "IncompleteBody",
    "OperationAborted",
    "ConditionalRequestConflict",
    "Throttling",
    "IDPCommunicationError",
];

#[derive(Clone, Debug)]
pub(super) struct Transport {
    proxied: Client,
    /// The client for hosts that a proxy cannot reach.
    direct: Client,
    allows_http: bool,
}

impl Transport {
    pub(super) fn new(authority: Option<&Path>) -> Result<Self, Box<dyn std::error::Error>> {
        let tls = scatter_tls::client::config(authority, None)?;
        let client = || {
            let builder = Client::builder().use_preconfigured_tls(tls.clone()).redirect(Policy::none());
            builder.user_agent(USER_AGENT).connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT)
        };
        Ok(Self { proxied: client().build()?, direct: client().no_proxy().build()?, allows_http: false })
    }
}

impl HttpConnector for Transport {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| value == "true");
        Ok(HttpClient::new(Self { allows_http, ..self.clone() }))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if !self.allows_http && request.uri().scheme_str() != Some("https") {
            return Err(HttpError::new_boxed(PERMANENT, "this endpoint must use https".into()));
        }
        let client = if request.uri().host().is_some_and(is_local) { &self.direct } else { &self.proxied };
        let is_listing = request.uri().query().is_some_and(|query| query.contains("list-type=2"));
        let request = request.map(Body::wrap).try_into().map_err(http_error)?;
        let (head, body) =
            http::Response::<Body>::from(client.execute(request).await.map_err(http_error)?).into_parts();
        if head.status.is_success() && !is_listing {
            return Ok(HttpResponse::from_parts(head, limited(body, manifest::MAX_BYTES as usize)));
        }
        let bytes = limited(body, MAX_XML_BYTES).bytes().await?;
        let text = String::from_utf8_lossy(&bytes);
        if !head.status.is_success() {
            return rejection(head, &text);
        }
        Ok(HttpResponse::from_parts(head, xml::without_foreign_entries(&text).into()))
    }
}

fn limited(body: Body, max_bytes: usize) -> HttpResponseBody {
    HttpResponseBody::new(Limited::new(body, max_bytes).map_err(move |error| match error.downcast() {
        Ok(error) => http_error(*error),
        Err(_) => HttpError::new_boxed(PERMANENT, format!("the response exceeds {max_bytes} bytes").into()),
    }))
}

/// Reduces an error response to its code and message. The other elements can repeat the session token.
fn rejection(head: Parts, body: &str) -> Result<HttpResponse, HttpError> {
    let (status, code) = (head.status, xml::element(body, "Code"));
    let message = code.map(|code| format!("{code}: {}", xml::element(body, "Message").unwrap_or_default()));
    let mut message = format!("{:.MAX_MESSAGE_CHARS$}", message.as_deref().unwrap_or(body));
    if let Some(region) = header(&head.headers, &HeaderName::from_static("x-amz-bucket-region"))
        && (status.is_redirection() || status == StatusCode::BAD_REQUEST)
    {
        message.push_str(&format!("; the bucket needs AWS_REGION={region}"));
    }
    let is_temporary = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::NOT_IMPLEMENTED | StatusCode::INSUFFICIENT_STORAGE => false,
        _ => status.is_server_error() || code.is_some_and(|code| TEMPORARY_CODES.contains(&code)),
    };
    if status.is_client_error() && !is_temporary {
        // `object_store` needs the status, for example to recognise a missing object.
        return Ok(HttpResponse::from_parts(head, message.into()));
    }
    Err(HttpError::new_boxed(if is_temporary { TEMPORARY } else { PERMANENT }, format!("{status}: {message}").into()))
}

fn is_local(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback(),
        Err(_) => host == "localhost",
    }
}

fn http_error(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() || scatter_tls::client::is_mismatch(&error) { PERMANENT } else { TEMPORARY };
    // The URL of a request to STS contains the web identity token.
    HttpError::new_boxed(kind, scatter_tls::client::cause(&error.without_url(), "the file of $AWS_CA_BUNDLE").into())
}
