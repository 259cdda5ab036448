//! The parts of the agent and the catalog that clients of keys and locks need: one node without services.

use crate::blocking::Target;
use crate::input;
use crate::reply::{self, Answer};
use crate::routes::{Call, not_offered};
use crate::sessions::NODE_NAME;
use scatter_auth::Permission;
use scatter_protocol::types::Version;
use scatter_service::Kind;
use scatter_service::http::{RequestBody, SMALL_REQUEST_BYTES};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::net::IpAddr;

/// A body of `catalog/register` without services, checks or metadata.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Registration {
    node: String,
    address: IpAddr,
    datacenter: Option<String>,
    #[serde(rename = "writerequest")]
    _credentials: Option<IgnoredAny>,
}

impl Call<'_> {
    /// Reports the client's address as the agent's. Clients assume a local agent, and advertise it as their own.
    pub(crate) fn describe_agent(&self, datacenter: &str, leader: &str) -> String {
        let agent = json!({
            "Config": { "NodeName": NODE_NAME, "Datacenter": datacenter },
            "Member": { "Name": NODE_NAME, "Addr": self.caller.address() },
            "Stats": { "consul": { "leader_addr": leader } },
        });
        agent.to_string()
    }

    /// Lists no services. A blocking query still waits, because its client would otherwise poll without a pause.
    pub(crate) async fn list_services(&mut self) -> Answer {
        self.block(Target::Constant, Permission::SomeKey).await?;
        Ok(reply::indexed(reply::json("{}"), Version(1)))
    }

    /// Accepts only the registration that changes nothing: the node as [`Self::describe_agent`] reports it.
    pub(crate) async fn register_node(&mut self, body: RequestBody, datacenter: &str) -> Answer {
        let (text, _memory) = match self.upload(body, SMALL_REQUEST_BYTES, None).await {
            Err(problem) if problem.kind == Kind::TooLarge => return Err(not_offered()),
            upload => upload?,
        };
        let exists = input::json::<Registration>(text).is_ok_and(|registration| {
            registration.node == NODE_NAME
                && Some(registration.address) == self.caller.address()
                && registration.datacenter.is_none_or(|name| name.eq_ignore_ascii_case(datacenter))
        });
        if exists { Ok(reply::json("true")) } else { Err(not_offered()) }
    }
}
