//! Builds the S3 client from the `AWS_*` environment variables.

use crate::error::{Exit, Failure};
use http_body_util::BodyExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions, RetryConfig};
use reqwest::redirect::Policy;
use reqwest::{Body, Client, Url};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::num::NonZeroUsize;
use std::path::Path;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit of one request, which transfers at most one file.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// A request is not retried later than this after its first attempt.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
const DEFAULT_RETRIES: usize = 10;

/// Each of these sets of variables selects a source of credentials.
const CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

type Variables = BTreeMap<String, String>;

pub(super) fn connect(bucket: &str) -> Result<AmazonS3, Failure> {
    let variables: Variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_str()?.trim().to_owned())))
        .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        .collect();
    build(bucket, &variables).map_err(|why| Failure::new(Exit::Usage, format!("cannot use S3: {why}")))
}

fn build(bucket: &str, variables: &Variables) -> Result<AmazonS3, Box<dyn std::error::Error>> {
    validate(variables)?;
    let max_retries = match variables.get("AWS_MAX_ATTEMPTS") {
        Some(text) => text.parse::<NonZeroUsize>().or(Err("AWS_MAX_ATTEMPTS must be a positive integer"))?.get() - 1,
        None => DEFAULT_RETRIES,
    };
    let tls = scatter_tls::client::config(variables.get("AWS_CA_BUNDLE").map(Path::new), None)?;
    let client = || {
        let builder = Client::builder().use_preconfigured_tls(tls.clone()).redirect(Policy::none());
        builder.connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT)
    };
    let transport = Transport { proxied: client().build()?, direct: client().no_proxy().build()?, allows_http: false };
    // Not all S3-compatible servers have bulk deletes.
    let mut builder = AmazonS3Builder::new().with_allow_http(true).with_disable_bulk_delete(true);
    for (name, value) in variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let retry = RetryConfig { max_retries, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
    Ok(builder.with_bucket_name(bucket).with_retry(retry).with_http_connector(transport).build()?)
}

fn validate(variables: &Variables) -> Result<(), String> {
    // Without another source, `object_store` would ask the instance metadata service.
    let has_source = CREDENTIAL_SOURCES.iter().any(|names| names.iter().all(|name| variables.contains_key(*name)));
    if !has_source && variables.get("AWS_EC2_METADATA_DISABLED").is_none_or(|value| value != "false") {
        return Err("no credentials; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set \
                    AWS_EC2_METADATA_DISABLED=false to use the role of this EC2 instance"
            .to_owned());
    }
    let is_url = |text: &str| Url::parse(text).is_ok_and(|url| matches!(url.scheme(), "http" | "https"));
    for (name, value) in variables {
        if name.starts_with("AWS_ENDPOINT") && !is_url(value) {
            return Err(format!("{name} must be a URL that starts with https:// or http://"));
        }
        let is_word = matches!(name.as_str(), "AWS_ACCESS_KEY_ID" | "AWS_SESSION_TOKEN") || name.ends_with("_REGION");
        if is_word && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{name} must be one ASCII word"));
        }
    }
    Ok(())
}

/// Sends the requests of `object_store`.
#[derive(Clone, Debug)]
struct Transport {
    proxied: Client,
    /// The client for hosts that a proxy cannot reach.
    direct: Client,
    allows_http: bool,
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
            return Err(HttpError::new_boxed(HttpErrorKind::InvalidRequest, "this endpoint must use https".into()));
        }
        let client = if request.uri().host().is_some_and(is_local) { &self.direct } else { &self.proxied };
        let request = request.map(Body::wrap).try_into().map_err(http_error)?;
        let response = http::Response::<Body>::from(client.execute(request).await.map_err(http_error)?);
        Ok(response.map(|body| HttpResponseBody::new(body.map_err(http_error))))
    }
}

fn is_local(host: &str) -> bool {
    match host.trim_matches(['[', ']']).parse() {
        Ok(IpAddr::V4(address)) => address.is_loopback() || address.is_link_local(),
        Ok(IpAddr::V6(address)) => address.is_loopback(),
        Err(_) => host == "localhost",
    }
}

/// Converts an error. All S3 requests of a backup are safe to repeat, so temporary errors get a kind that is retried.
fn http_error(error: reqwest::Error) -> HttpError {
    let is_permanent = error.is_builder() || scatter_tls::client::is_mismatch(&error);
    let kind = if is_permanent { HttpErrorKind::InvalidRequest } else { HttpErrorKind::Request };
    HttpError::new_boxed(kind, scatter_tls::client::cause(&error, "the file of $AWS_CA_BUNDLE").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_need_every_variable_of_one_source() {
        let check = |names: &[&str]| validate(&names.iter().map(|name| (name.to_string(), "x".into())).collect());
        for names in CREDENTIAL_SOURCES {
            assert_eq!(check(names), Ok(()));
            assert!(check(&names[1..]).unwrap_err().contains("no credentials"));
            assert!(check(&[names, &["AWS_ENDPOINT_URL"]].concat()).unwrap_err().contains("must be a URL"));
        }
    }
}
