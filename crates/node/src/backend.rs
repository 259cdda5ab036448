//! The data API over this node: a read that its replica can serve is served here; all else goes through the gateway's
//! backend, over a client that reaches this very node without a socket. It finds the owner, repeats what fails and keeps
//! the lanes.

use crate::service::NodeService;
use scatter_api::{
    Backend, Consistency, Failure, ReadReply, ReadRequest, ScanReply, ScanRequest, WriteReply, WriteRequest,
};
use scatter_auth::Allowed;
use scatter_core::scan::PageLimits;
use scatter_core::types::{GroupId, Version};
use scatter_gateway::{ClientBackend, consistency, epoch, read_path};
use scatter_service::trace::{self, Note};
use scatter_wire::ReplyBody;
use std::pin::pin;
use std::time::{Duration, Instant};

/// How long a read waits for this node before it is tried as if it had come to any other node.
const PATIENCE: Duration = Duration::from_millis(100);

/// How long this node alone is asked: another leader, or a faster replica, needs time too.
fn patience(deadline: Instant) -> Duration {
    PATIENCE.min(deadline.saturating_duration_since(Instant::now()) / 2)
}

/// The backend.
#[derive(Clone)]
pub struct NodeBackend {
    service: NodeService,
    elsewhere: ClientBackend,
    /// Takes the linearizable reads that this node's own voter has failed to serve.
    leader: ClientBackend,
}

impl NodeBackend {
    /// A backend over the node and, for the rest, a client that knows it.
    #[must_use]
    pub fn new(service: NodeService, elsewhere: ClientBackend) -> Self {
        Self { service, leader: elsewhere.with_leader_reads(), elsewhere }
    }

    /// A page from this node's replica, if it has one that is young enough.
    async fn scan_here(&self, request: ScanRequest) -> Option<ScanReply> {
        let begun = Instant::now();
        let limits = PageLimits { rows: request.limit, keys_only: request.keys_only, ..PageLimits::default() };
        let reply = self.service.page_here(request.scan, limits, consistency(request.consistency)).await?;
        let ReplyBody::Page { page, group, epoch: versions, staleness_ms, .. } = reply else {
            return None;
        };
        self.note_answered(group, begun);
        let staleness =
            staleness_ms.map(Duration::from_millis).filter(|_| request.consistency != Consistency::Linearizable);
        Some(ScanReply { rows: page.rows, rest: page.rest, group, epoch: epoch(versions), staleness })
    }

    /// Tells whoever follows the request that this node has answered it.
    fn note_answered(&self, group: GroupId, begun: Instant) {
        if let Some(followed) = trace::followed() {
            followed.note("node", Note::Is(self.service.node().to_string()));
            followed.note("group", Note::Is(group.to_string()));
            followed.note("apply", Note::Took(begun.elapsed()));
        }
    }
}

impl Backend for NodeBackend {
    async fn read(&self, request: Allowed<ReadRequest>) -> Result<ReadReply, Failure> {
        let (within, begun) = (patience(request.deadline), Instant::now());
        let (key, deadline) = (request.key.clone(), request.deadline);
        let elsewhere = |request| {
            let next = if self.service.votes_for(&key) { &self.leader } else { &self.elsewhere };
            Box::pin(next.read(request))
        };
        let mut here = pin!(self.service.read_here(&key, consistency(request.consistency), within));
        let is_linearizable = request.consistency == Consistency::Linearizable;
        let here = tokio::select! {
            biased;
            here = &mut here => match here {
                Some(here) => here,
                None => return elsewhere(request).await,
            },
            // The local read goes on: where the leader is far away, it still ends first.
            () = self.service.stalled(&key, within, deadline) => tokio::select! {
                Some(here) = here => here,
                reply = elsewhere(request) => return reply,
            },
        };
        self.note_answered(here.served.group, begun);
        Ok(ReadReply {
            found: here.found,
            group: here.served.group,
            epoch: epoch(here.served.epoch()),
            staleness: here.staleness.filter(|_| !is_linearizable),
            path: read_path(here.path.path()),
        })
    }

    async fn write(&self, request: Allowed<WriteRequest>) -> Result<WriteReply, Failure> {
        self.elsewhere.write(request).await
    }

    async fn scan(&self, request: Allowed<ScanRequest>) -> Result<ScanReply, Failure> {
        // Unless this node follows, the client finds a voter for a linearizable page, also where this node leads.
        if request.consistency == Consistency::Linearizable && !self.service.follows_at(&request.scan.edge()) {
            return self.elsewhere.scan(request).await;
        }
        let mut here = pin!(self.scan_here(ScanRequest::clone(&request)));
        match tokio::time::timeout(patience(request.deadline), &mut here).await {
            Ok(Some(page)) => Ok(page),
            Ok(None) => self.leader.scan(request).await,
            // The page is read all the same, and may still be the first.
            Err(_) => tokio::select! {
                Some(page) = here => Ok(page),
                reply = self.leader.scan(request) => reply,
            },
        }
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
