//! The cluster of the scenario, and its users.

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use scatter_e2e::cluster::{Cluster, Member, NO_POLICIES};
use scatter_e2e::http::{self, Credentials, Reply, Request};
use scatter_e2e::operator::Operator;
use scatter_e2e::ports::{self, Port};
use scatter_e2e::secure::{AUTHORITY, ENFORCED, Security};
use scatter_e2e::{programs, wait};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

/// The quota of `search/`.
pub(super) const SEARCH_BYTES: u64 = 40_000;

/// The user name of the pod in the namespace `shop`.
pub(super) const SHOP_USER: &str = "cluster:system:serviceaccount:shop:web";

/// The second gateway's copy of the auth file.
pub(super) const COPY: &str = "copy.toml";

/// Gives each namespace two keys on the Consul port. Without a rate of its own, the entry would lift the guide's.
const CONSUL_ENTRIES: &str = "
[role.consul]
own = ['consul/ns-{kubernetes.io/namespace}/']
[who.consul]
roles = ['consul']
jwt = { issuer = 'cluster' }
requests_per_second = 2000
[prefix.'consul/ns-{kubernetes.io/namespace}/']
keys = 2
";

/// A client that does not retry.
#[derive(Clone)]
pub(super) struct User(Credentials);

impl User {
    /// Sends a request such as `GET kv/a`.
    pub(super) fn send(&self, to: SocketAddr, line: &str, headers: &[&str], body: &str) -> Reply {
        let (method, path) = line.split_once(' ').expect("a method and a path");
        let path = format!("/v1/{path}");
        let request = Request::new(method, &path).with_headers(headers).with_body(body.as_bytes());
        let request = Request { timeout: wait::TIMEOUT, ..request.with_credentials(&self.0) };
        request.call(to).unwrap_or_else(|error| panic!("{line} at {to}: {error:?}"))
    }

    #[track_caller]
    pub(super) fn expect_with(&self, status: u16, to: SocketAddr, line: &str, headers: &[&str], body: &str) -> Reply {
        let reply = self.send(to, line, headers, body);
        assert_eq!(reply.status, status, "{line} at {to}: {}", reply.text());
        reply
    }

    #[track_caller]
    pub(super) fn expect(&self, status: u16, to: SocketAddr, line: &str, body: &str) -> Reply {
        self.expect_with(status, to, line, &[], body)
    }

    /// Repeats a request until it gets `status`.
    pub(super) fn wait_for(&self, status: u16, to: SocketAddr, line: &str, body: &str) -> Reply {
        let goal = format!("{line} at {to} gets {status}");
        wait::until(&goal, || Some(self.send(to, line, &[], body)).filter(|reply| reply.status == status))
    }
}

/// Three nodes, two gateways and the admin server. The first node always runs the current release.
pub(super) struct Rig {
    pub(super) cluster: Cluster,
    pub(super) security: Security,
    pub(super) second_gateway: Member,
    pub(super) admin: Operator,
    pub(super) gateways: [SocketAddr; 2],
    /// The HTTP ports of both gateways and of the first node.
    pub(super) servers: [SocketAddr; 3],
    /// The Consul ports of the first gateway and of the first node.
    pub(super) consul: [Port; 2],
}

impl Rig {
    pub(super) fn start(released: Option<&Path>) -> Self {
        // A request must outlast a failover on a busy host.
        let timeout = ("api.default_timeout_ms", "30000");
        let mut cluster = Cluster::prepare(3, &NO_POLICIES);
        let security = Security::create(&cluster.dir().join("security"));
        let mut second_gateway =
            Member::new(programs::path("scatter-gateway"), "gateway-2", cluster.dir(), None).expect("free ports");
        second_gateway.configure(&cluster.peers());
        let gateways = [cluster.prepare_gateway().http, second_gateway.http];
        let admin = Operator { admin: cluster.prepare_admin().http };
        cluster.members().chain([&mut second_gateway]).for_each(|member| security.configure(member, &ENFORCED));
        second_gateway.set("auth.file", &security.path(COPY).display().to_string());
        second_gateway.set(timeout.0, timeout.1);
        let consul = [cluster.gateway.as_mut().expect("a gateway"), &mut cluster.nodes[0]].map(|server| {
            let port = ports::reserve().expect("a port");
            server.set("consul.listen", &port.address.to_string());
            server.set(timeout.0, timeout.1);
            port
        });
        if let Some(released) = released {
            security.recreate_auth_file(&released.join("scatterctl"));
            cluster.nodes[1..].iter_mut().for_each(|node| node.set_executable(released.join("scatter-node")));
        }
        security.call_as_operator(&mut cluster);
        http::set_default_credentials(second_gateway.http, security.operator());
        let servers = [gateways[0], gateways[1], cluster.nodes[0].http];
        let mut rig = Self { cluster, security, second_gateway, admin, gateways, servers, consul };
        rig.add_teams();
        rig.cluster.start_all();
        rig.second_gateway.start();
        rig.second_gateway.wait_ready();
        rig
    }

    fn add_teams(&self) {
        self.scatterctl(0, "operator", &format!("auth add-team search --bytes {SEARCH_BYTES}"));
        self.scatterctl(0, "operator", "auth add-team config --keys 100 --audit");
        self.scatterctl(0, "operator", "auth add-team viewer");
        let guide = include_str!("../../../../../../docs/how-to/share.md");
        let entries = guide.split("```toml\n").nth(1).and_then(|block| block.split("```").next()).expect("a block");
        let issuer = format!("issuer = 'kubernetes'\nkeys = '{}'", self.security.path("keys.json").display());
        let file = self.security.read("auth.toml") + "\n" + &entries.replace("kubernetes = true", &issuer);
        let file = file.replace(r#"own = ["viewer/"]"#, "status = true");
        for name in ["auth.toml", COPY] {
            self.security.write(name, &format!("{file}{CONSUL_ENTRIES}"));
        }

        let key = Ed25519KeyPair::generate().expect("a key");
        let public = json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(key.public_key()) });
        self.security.write("keys.json", &json!({ "keys": [public] }).to_string());
        let end = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time").as_secs() + 3600;
        for name in ["shop", "consul", "blog", "mail", "mail.worker"] {
            let (namespace, account) = name.split_once('.').unwrap_or((name, "web"));
            let claims = json!({
                "iss": "kubernetes", "aud": ["scatter"], "exp": end,
                "sub": format!("system:serviceaccount:{namespace}:{account}"),
                "kubernetes.io": { "namespace": namespace },
            });
            let text = [json!({ "alg": "EdDSA" }), claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
            let jwt = format!("{text}.{}", URL_SAFE_NO_PAD.encode(key.sign(text.as_bytes())));
            self.security.write(&format!("{name}.token"), &jwt);
        }
    }

    /// Returns the operator, a team, the `viewer` with only `status`, or a pod named `NAMESPACE[.ACCOUNT]`.
    pub(super) fn user(&self, name: &str) -> User {
        let header = format!("Authorization: Bearer {}", self.security.read(&format!("{name}.token")).trim());
        User(Credentials { header: Some(header), ..self.security.operator() })
    }

    /// Returns a command of `scatterctl` that runs as `user` in the cluster's directory, and knows the first gateway.
    pub(super) fn command(&self, user: &str, arguments: &str) -> Command {
        let mut command = Command::new(programs::path("scatterctl"));
        command.args(arguments.split(' ')).current_dir(self.cluster.dir()).env_clear().env("HOME", self.cluster.dir());
        command.env("SCATTER_GATEWAY", format!("https://{}", self.gateways[0]));
        command.env("SCATTER_ADMIN", format!("https://{}", self.admin.admin));
        command.env("SCATTER_AUTHORITY", self.security.path(AUTHORITY));
        command.env("SCATTER_TOKEN_FILE", self.security.path(&format!("{user}.token")));
        command
    }

    /// Runs `scatterctl`, checks its exit code, and returns its standard output.
    #[track_caller]
    pub(super) fn scatterctl(&self, code: i32, user: &str, arguments: &str) -> String {
        let output = self.command(user, arguments).output().expect("the program starts");
        assert_eq!(output.status.code(), Some(code), "{arguments}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Runs `scatterctl` as the operator, and returns the JSON documents that it prints, whatever its exit code.
    pub(super) fn documents(&self, arguments: &str) -> Vec<Value> {
        let output = self.command("operator", &format!("{arguments} -o json")).output().expect("the program starts");
        serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(|it| it.expect("JSON")).collect()
    }

    /// Returns the lines of the problems and notes of one kind that `doctor` reports.
    pub(super) fn doctor(&self, kind: &str) -> Vec<String> {
        let report = self.documents("doctor").pop().expect("a report");
        let entries = ["findings", "notes"].into_iter().flat_map(|name| list(&report[name]));
        let lines = entries.filter(|entry| entry["kind"] == kind).flat_map(|entry| list(&entry["what"]));
        lines.map(ToString::to_string).collect()
    }
}

pub(super) fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

impl Drop for Rig {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- gateway-2 at {}\n{}", self.second_gateway.http, self.second_gateway.log_tail());
        }
    }
}
