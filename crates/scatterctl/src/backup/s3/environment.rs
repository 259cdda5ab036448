//! Builds the S3 client from the `AWS_*` environment variables.

use super::Client;
use super::transport::Transport;
use crate::error::{Exit, Failure};
use object_store::RetryConfig;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use reqwest::Url;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::Path;

/// Each of these sets of variables selects a source of credentials.
const CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];

const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";

type Variables = BTreeMap<String, String>;

pub(in crate::backup) fn connect(bucket: &str) -> Result<Client, Failure> {
    let mut variables: Variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_str()?.trim().to_owned())))
        .filter(|(name, value)| name.starts_with("AWS_") && !value.is_empty())
        .collect();
    let unusable = |why: String| Failure::new(Exit::Usage, format!("cannot use S3: {why}"));
    complete_encryption(&mut variables).map_err(unusable)?;
    build(bucket, &variables).map_err(|why| unusable(why.to_string()))
}

/// Makes sure that a key is never ignored. `object_store` sends no encryption header unless the method is set too.
fn complete_encryption(variables: &mut Variables) -> Result<(), String> {
    let method = variables.get(ENCRYPTION).cloned();
    if variables.contains_key("AWS_SSE_CUSTOMER_KEY_BASE64") && method.as_deref() != Some("sse-c") {
        return Err(format!("AWS_SSE_CUSTOMER_KEY_BASE64 needs {ENCRYPTION}=sse-c"));
    }
    let has_key = variables.contains_key(KMS_KEY);
    match method.as_deref() {
        None if has_key => drop(variables.insert(ENCRYPTION.to_owned(), "aws:kms".to_owned())),
        None | Some("aws:kms" | "aws:kms:dsse") => {}
        Some("AES256" | "sse-c") if has_key => {
            return Err(format!("{KMS_KEY} needs {ENCRYPTION}=aws:kms or aws:kms:dsse"));
        }
        Some("AES256" | "sse-c") => {}
        Some(_) => return Err(format!("{ENCRYPTION} must be AES256, aws:kms, aws:kms:dsse or sse-c")),
    }
    Ok(())
}

fn build(bucket: &str, variables: &Variables) -> Result<Client, Box<dyn std::error::Error>> {
    validate(variables)?;
    let max_attempts = match variables.get("AWS_MAX_ATTEMPTS") {
        Some(text) => text.parse::<NonZeroUsize>().or(Err("AWS_MAX_ATTEMPTS must be a positive integer"))?.get(),
        None => usize::MAX,
    };
    let transport = Transport::new(variables.get("AWS_CA_BUNDLE").map(Path::new))?;
    // Not all S3-compatible servers have bulk deletes.
    let mut builder = AmazonS3Builder::new().with_allow_http(true).with_disable_bulk_delete(true);
    for (name, value) in variables {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let has_defaults = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Checksum]
        .iter()
        .all(|key| builder.get_config_value(key).is_none());
    let no_retries = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    let builder = builder.with_bucket_name(bucket).with_retry(no_retries).with_http_connector(transport);
    let plain = builder.clone().build()?;
    let checksummed =
        builder.with_credentials(plain.credentials().clone()).with_checksum_algorithm(Checksum::SHA256).build()?;
    Ok(Client { plain, checksummed, sends_checksums: has_defaults.into(), is_conditional: false.into(), max_attempts })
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
        // The errors of `object_store` quote the URL.
        if (name.starts_with("AWS_ENDPOINT") || name.ends_with("_FULL_URI")) && value.contains('@') {
            return Err(format!("{name} must not contain a user name or password"));
        }
        let is_word = matches!(name.as_str(), "AWS_ACCESS_KEY_ID" | "AWS_SESSION_TOKEN") || name.ends_with("_REGION");
        if is_word && !value.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("{name} must be one ASCII word"));
        }
    }
    Ok(())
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
