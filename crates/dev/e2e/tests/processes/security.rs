//! TLS, authentication, authorization, quotas and the audit log.

mod authorization;
mod backups;
mod command_line;
mod consul;
mod coordination;
mod defaults;
mod disclosure;
mod files;
mod kubernetes;
mod logging;
mod many_groups;
mod operator_view;
mod peer_port;
mod range_cuts;
mod rotation;

use scatter_e2e::cluster::{Cluster, Member};
use scatter_e2e::http::{self, Credentials, Reply, Request};
use scatter_e2e::secure::Security;
use scatter_e2e::wait;
use std::net::SocketAddr;

fn gateway(cluster: &mut Cluster) -> &mut Member {
    cluster.gateway.as_mut().expect("a gateway")
}

fn admin(cluster: &mut Cluster) -> &mut Member {
    cluster.admin.as_mut().expect("an admin server")
}

/// Adds a user with a dedicated role to the auth file. Returns the user's credentials.
fn add_user(security: &Security, name: &str, permissions: &str, limits: &str) -> Credentials {
    let (token, line) = scatter_auth::token::generate(1);
    let entry =
        format!("[role.{name}]\n{permissions}\n[who.{name}]\nroles = [\"{name}\"]\ntokens = [\"{line}\"]\n{limits}\n");
    security.write("auth.toml", &(security.read("auth.toml") + &entry));
    Credentials { header: Some(format!("Authorization: Bearer {token}")), ..security.operator() }
}

fn send(credentials: &Credentials, to: SocketAddr, method: &str, path: &str) -> Reply {
    Request::new(method, path).with_credentials(credentials).call(to).expect("a reply")
}

/// Runs `change`, sends SIGHUP, and waits until every server has reloaded its security files.
fn reload(cluster: &mut Cluster, change: impl FnOnce()) {
    let reload_count = |member: &mut Member| member.output().matches("\"files_taken\"").count();
    let before: Vec<usize> = cluster.members().map(reload_count).collect();
    change();
    cluster.send_sighup();
    wait::until_true("the files are reloaded", || {
        cluster.members().zip(&before).all(|(member, before)| reload_count(member) > *before)
    });
}

/// Returns the messages of the problems of one kind in `/v1/ring`.
fn problems(admin: SocketAddr, kind: &str) -> Vec<String> {
    let ring = http::get(admin, "/v1/ring").expect("the ring").json();
    let all = ring["problems"].as_array().into_iter().flatten();
    all.filter(|problem| problem["kind"] == kind).map(|problem| problem["text"].to_string()).collect()
}
