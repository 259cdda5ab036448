//! Backups in S3: outages, credentials and bucket configurations.

use crate::backup::mock::Fault::{Disconnect, LostReply, Problem, Proxy, S3};
use crate::backup::{Setup, finish, sample};
use scatter_tls::issue::{Authority, validity};
use scatter_tls::{Mode, Port, Tls, TlsSettings};
use std::fs;
use std::time::SystemTime;
use tokio::net::{TcpListener, TcpStream};

const DEFAULT_ATTEMPTS: &str = "unset AWS_MAX_ATTEMPTS";
const CREATE: &str = "backup create s3://bucket/t --keep 1";

/// Serves the mock over HTTPS with a certificate from `ca/authority.pem`, and returns the URL.
async fn serve_https(setup: &Setup) -> String {
    fs::create_dir(setup.path("ca")).expect("a directory");
    let authority = Authority::create(&setup.path("ca"), "test").expect("a CA");
    let http_certificate = authority.sign("s3", &["127.0.0.1".into()], validity(SystemTime::now(), 1)).expect("signed");
    let http_key = http_certificate.with_extension("key");
    let settings = TlsSettings { http: Mode::Require, http_certificate, http_key, ..TlsSettings::default() };
    let (tls, mock) = (Tls::load(&settings, "test", false).expect("valid files"), setup.url.replace("http://", ""));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("https://{}", listener.local_addr().expect("bound"));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let (tls, mock) = (tls.clone(), mock.clone());
            tokio::spawn(async move {
                let mut client = tls.accept(Port::Http, socket).await?;
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(mock).await?).await
            });
        }
    });
    url
}

#[tokio::test]
async fn web_identity_works_over_https_and_is_refreshed_between_retries() {
    let setup = Setup::new().await;
    let url = serve_https(&setup).await;
    fs::write(setup.path("token"), "first-jwt").unwrap();
    let role = format!(
        "{DEFAULT_ATTEMPTS} AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY
         export AWS_ENDPOINT_URL={url} AWS_ENDPOINT_URL_STS={url}/sts AWS_CA_BUNDLE=ca/authority.pem
         export AWS_ROLE_ARN=archiver AWS_WEB_IDENTITY_TOKEN_FILE=token"
    );
    fs::create_dir(setup.path("other")).unwrap();
    Authority::create(&setup.path("other"), "other").unwrap();
    finish(setup.spawn(&format!("{role} AWS_CA_BUNDLE=other/authority.pem"), CREATE), Some(1), "AWS_CA_BUNDLE").await;
    finish(setup.spawn(&format!("{role} AWS_ENDPOINT_URL_STS={}/sts", setup.url), CREATE), Some(1), "use https").await;
    assert_eq!(setup.requests(""), [""; 0]);

    setup.inject("POST /sts", &[S3(400, "IDPCommunicationError"), Disconnect]);
    setup.inject("session-of-first-jwt", &[S3(503, "SlowDown"); 1000]);
    let child = setup.spawn(&role, CREATE);
    setup.wait_for_request("session-of-first-jwt").await;
    fs::write(setup.path("rotated"), "second-jwt").unwrap();
    fs::rename(setup.path("rotated"), setup.path("token")).unwrap();
    let run = child.wait_with_output().await.unwrap();
    assert!(run.status.success() && !String::from_utf8_lossy(&run.stderr).contains("-jwt"), "{run:?}");
    setup.take_data();
    finish(setup.spawn(&role, "restore s3://bucket/t"), Some(0), "").await;
    assert_eq!(setup.take_data(), sample());
    for request in setup.requests(" /bucket") {
        assert!(
            ["Credential=archiver/", "session-of-", "scatterctl/"].iter().all(|text| request.contains(text)),
            "{request}"
        );
    }
}

#[tokio::test]
async fn backup_and_restore_outlast_an_outage_with_one_cut() {
    let (setup, file) = (Setup::new().await, "00003-00000.jsonl.zst");
    setup.inject("list-type=2", &[Disconnect]);
    setup.inject(file, &[S3(400, "RequestTimeout"), Proxy(502)]);
    setup.inject(file, &[S3(503, "SlowDown"); 1000]);
    let child = setup.spawn(DEFAULT_ATTEMPTS, CREATE);
    setup.wait_for_request("PUT /v1/cuts/c").await;
    setup.mock.lock().faults.clear();
    finish(child, Some(0), "retrying").await;
    assert_eq!(setup.requests("POST /v1/cuts").len(), 1);
    setup.take_data();
    setup.inject(file, &[Disconnect, S3(500, "InternalError"), Problem(429, "rate")]);
    finish(setup.spawn(DEFAULT_ATTEMPTS, "restore s3://bucket/t"), Some(0), "retrying").await;
    assert_eq!(setup.take_data(), sample());
}

#[tokio::test]
async fn permanent_errors_are_explained_and_not_retried() {
    let setup = Setup::new().await;
    for (fault, message) in [
        (S3(301, "PermanentRedirect"), "AWS_REGION=eu-west-3"),
        (S3(400, "AuthorizationHeaderMalformed"), "AWS_REGION=eu-west-3"),
        (S3(507, "StorageFull"), "StorageFull"),
    ] {
        setup.inject("PUT /bucket", &[fault]);
        setup.expect(1, CREATE, message).await;
    }
    // The second request has `If-None-Match`. A server without that feature must not hide the cause.
    for second in [S3(403, "AccessDenied"), S3(501, "NotImplemented")] {
        setup.inject("PUT /bucket", &[S3(403, "AccessDenied"), second]);
        setup.expect(1, CREATE, "AccessDenied").await;
    }
}

#[tokio::test]
async fn uploads_are_conditional_if_the_bucket_demands_it() {
    let setup = Setup::new().await;
    let conditional = || setup.requests("if-none-match").len();
    setup.expect(0, CREATE, "").await;
    assert_eq!(conditional(), 0);

    setup.mock.lock().log.clear();
    setup.mock.lock().demands_condition = true;
    setup.mock.lock().has_object_lock = true;
    setup.inject("00001-00000.jsonl.zst", &[LostReply]);
    setup.inject("00002-00000.jsonl.zst", &[S3(409, "ConditionalRequestConflict")]);
    setup.expect(0, CREATE, "deleted").await;
    assert_eq!(setup.requests("PUT /bucket").len(), conditional() + 1);
    setup.take_data();
    setup.expect(0, "restore s3://bucket/t", "").await;
    assert_eq!(setup.take_data(), sample());

    // The second follower continues the chain of the first.
    setup.follow_once("s3://bucket/chains").await;
    setup.follow_once("s3://bucket/chains").await;
    setup.expect(0, "backup verify s3://bucket/chains", "").await;
}

#[tokio::test]
async fn uploads_have_checksums_if_the_bucket_demands_them() {
    let setup = Setup::new().await;
    setup.expect(0, CREATE, "").await;
    assert_eq!(setup.requests("x-amz-checksum"), [""; 0]);
    setup.mock.lock().has_object_lock = true;
    setup.expect(0, CREATE, "deleted").await;
}

#[tokio::test]
async fn foreign_objects_and_files_are_ignored() {
    let setup = Setup::new().await;
    let old = setup.create("s3://bucket/t").await;
    let names = ["", "/notes.txt", "..", "./a", "bell&#x7;", "a\tb/c"];
    let foreign = ["t", &old["s3://bucket/".len()..]].map(|dir| names.map(|name| format!("{dir}/{name}"))).concat();
    setup.mock.lock().objects.extend(foreign.iter().map(|name| (name.clone(), "x".into())));
    setup.expect(0, "restore s3://bucket/t --overwrite", &old).await;
    let new = setup.create("s3://bucket/t --keep 1").await;
    assert_eq!(setup.list("s3://bucket/t", "location").await, [new]);
    assert!(foreign.iter().all(|name| setup.mock.lock().objects.contains_key(name)));

    let local = setup.create("t").await;
    std::os::unix::fs::symlink("loop", setup.path("t/loop")).unwrap();
    assert_eq!(setup.list("t", "location").await, [local]);
}

#[tokio::test]
async fn oversized_listing_is_refused() {
    let setup = Setup::new().await;
    setup.mock.lock().objects.insert("x".repeat(16 << 20), "".into());
    setup.expect(1, "backup list s3://bucket", "the response exceeds").await;
}

#[tokio::test]
async fn every_upload_requests_the_configured_encryption() {
    for (variables, headers) in [
        ("AWS_SERVER_SIDE_ENCRYPTION=AES256", "=AES256"),
        ("AWS_SERVER_SIDE_ENCRYPTION=aws:kms", "=aws:kms"),
        ("AWS_SERVER_SIDE_ENCRYPTION=aws:kms:dsse AWS_SSE_KMS_KEY_ID=k", "-aws-kms-key-id=k =aws:kms:dsse"),
        ("AWS_SSE_KMS_KEY_ID=k AWS_SSE_BUCKET_KEY_ENABLED=true", "-aws-kms-key-id=k -bucket-key-enabled=true =aws:kms"),
        (
            "AWS_SERVER_SIDE_ENCRYPTION=sse-c AWS_SSE_CUSTOMER_KEY_BASE64=a2V5",
            "-customer-algorithm=AES256 -customer-key-md5=PG4LipwVIkqCKLmpjKFTHQ== -customer-key=a2V5",
        ),
    ] {
        let (setup, prelude) = (Setup::new().await, format!("export {variables}"));
        // Uploads with a checksum use a second client.
        setup.mock.lock().has_object_lock = variables.contains("KEY_ID");
        finish(setup.spawn(&prelude, CREATE), Some(0), "created").await;
        setup.take_data();
        finish(setup.spawn(&prelude, "restore s3://bucket/t"), Some(0), "restored").await;
        assert_eq!(setup.take_data(), sample());
        let _follower = setup.spawn(&prelude, "backup follow s3://bucket/chains");
        setup.wait_for_request("PUT /v1/last-restore-point").await;
        assert_eq!(Vec::from_iter(setup.mock.lock().encryptions.clone()), [headers]);
    }
}

#[tokio::test]
async fn a_key_that_would_be_ignored_is_refused_before_any_request() {
    let setup = Setup::new().await;
    for (variables, message) in [
        ("AWS_SERVER_SIDE_ENCRYPTION=AES256 AWS_SSE_KMS_KEY_ID=k", "needs AWS_SERVER_SIDE_ENCRYPTION=aws:kms"),
        ("AWS_SSE_CUSTOMER_KEY_BASE64=a2V5", "needs AWS_SERVER_SIDE_ENCRYPTION=sse-c"),
        ("AWS_SERVER_SIDE_ENCRYPTION=kms", "must be AES256, aws:kms"),
    ] {
        finish(setup.spawn(&format!("export {variables}"), CREATE), Some(2), message).await;
    }
    assert_eq!(setup.requests(""), [""; 0]);
}
