//! The data API over this node: a read that this node may answer at once it does; all else goes through the gateway's
//! backend, over a client that reaches this very node without a socket. It finds the owner, repeats what fails and keeps
//! the lanes.

use crate::service::NodeService;
use scatter_api::{
    Backend, Consistency, Failure, ReadReply, ReadRequest, ScanReply, ScanRequest, WriteReply, WriteRequest,
};
use scatter_auth::Allowed;
use scatter_core::types::Version;
use scatter_gateway::{ClientBackend, consistency, read_path};
use scatter_service::trace::{self, Note};
use scatter_wire::Epoch;
use std::time::{Duration, Instant};

/// How long a read waits for this node's leave before it is tried as if it had come to any other node.
const PATIENCE: Duration = Duration::from_millis(100);

/// The backend.
#[derive(Clone)]
pub struct NodeBackend {
    service: NodeService,
    elsewhere: ClientBackend,
}

impl NodeBackend {
    /// A backend over the node and, for the rest, a client that knows it.
    #[must_use]
    pub fn new(service: NodeService, elsewhere: ClientBackend) -> Self {
        Self { service, elsewhere }
    }
}

impl Backend for NodeBackend {
    async fn read(&self, request: Allowed<ReadRequest>) -> Result<ReadReply, Failure> {
        // Who would wait longer may find another leader elsewhere.
        let within = PATIENCE.min(request.deadline.saturating_duration_since(Instant::now()) / 2);
        let begun = Instant::now();
        let here = self.service.read_here(&request.key, consistency(request.consistency), within).await;
        let Some(here) = here else { return self.elsewhere.read(request).await };
        if let Some(followed) = trace::followed() {
            followed.note("node", Note::Is(self.service.node().to_string()));
            followed.note("group", Note::Is(here.served.group.to_string()));
            followed.note("apply", Note::Took(begun.elapsed()));
        }
        let Epoch { configuration, range } = here.served.epoch();
        Ok(ReadReply {
            found: here.found,
            group: here.served.group,
            epoch: scatter_api::Epoch { configuration, range },
            staleness: here.staleness.filter(|_| request.consistency != Consistency::Linearizable),
            path: read_path(here.path),
        })
    }

    async fn write(&self, request: Allowed<WriteRequest>) -> Result<WriteReply, Failure> {
        self.elsewhere.write(request).await
    }

    async fn scan(&self, request: Allowed<ScanRequest>) -> Result<ScanReply, Failure> {
        self.elsewhere.scan(request).await
    }

    async fn read_when(
        &self,
        request: Allowed<ReadRequest>,
        is_wanted: impl Fn(Option<Version>) -> bool + Send + Sync,
        until: Instant,
    ) -> Result<ReadReply, Failure> {
        self.elsewhere.read_when(request, is_wanted, until).await
    }

    async fn write_when(
        &self,
        request: Allowed<WriteRequest>,
        until: Instant,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<WriteReply, Failure> {
        self.elsewhere.write_when(request, until, stop).await
    }
}
