//! Request lines and audit events in the text log.

use super::{admin, gateway};
use scatter_e2e::cluster::Cluster;
use scatter_e2e::http::{Credentials, Request};
use serde_json::{Value, json};

#[test]
fn anonymous_requests_are_not_logged_and_audit_lines_stay_json() {
    let (mut cluster, security) = Cluster::prepare_secure(1);
    let onlooker = super::add_user(&security, "onlooker", "read = [\"*\"]", "");
    cluster.start_all();
    let (operator, anonymous) = (security.operator(), Credentials { header: None, ..security.operator() });
    let data = gateway(&mut cluster).http;
    let noted = Request::new("DELETE", "/v1/kv/a").with_credentials(&onlooker);
    assert_eq!(noted.with_headers(&["Scatter-Audit: forged"]).call(data).expect("a reply").status, 403);
    for (credentials, path, id) in [
        (&anonymous, "/v1/kv/a", "refused"),
        (&anonymous, "/v1/kv/a?token=x", "malformed"),
        (&anonymous, "/livez", "probe"),
        (&operator, "/v1/kv/a", "allowed"),
    ] {
        let headers = ["Scatter-Trace: times", &format!("X-Request-Id: {id}")];
        Request::new("GET", path).with_credentials(credentials).with_headers(&headers).call(data).expect("a reply");
    }
    gateway(&mut cluster).wait_for_log("request_id=allowed");
    let log = gateway(&mut cluster).output();
    assert_eq!(log.matches("request: answered").count(), 1, "{log}");
    assert!(!log.contains("forged"), "{log}");

    let body = json!({ "at": "\u{7f}\u{9b}\u{202e}" });
    let admin = admin(&mut cluster);
    Request::new("POST", "/v1/groups/1/split")
        .with_body(body.to_string().as_bytes())
        .call(admin.http)
        .expect("a reply");
    admin.wait_for_log("order_ended");
    let log = log + &admin.output();
    let lines = log.lines().filter_map(|line| line.split_once(" audit: "));
    let events: Vec<Value> = lines.map(|(_, event)| serde_json::from_str(event).expect(event)).collect();
    assert!(events.iter().any(|event| event["body"] == body) && !log.contains('\u{202e}'), "{log}");
    assert!(events.iter().any(|event| event["request_id"] == "refused"), "{log}");
}
