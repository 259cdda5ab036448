//! The `floor` system: an in-memory map behind HTTP, without replication or persistence. It shows the cost of HTTP
//! alone.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::serve::ListenerExt;
use bytes::Bytes;
use parking_lot::RwLock;
use tokio::net::TcpListener;

const SHARDS: usize = 64;

/// A map that is sharded to reduce lock contention.
struct Shards([RwLock<HashMap<String, Bytes>>; SHARDS]);

impl Shards {
    fn of(&self, key: &str) -> &RwLock<HashMap<String, Bytes>> {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        &self.0[hash as usize % SHARDS]
    }
}

async fn put(State(shards): State<Arc<Shards>>, Path(key): Path<String>, value: Bytes) -> StatusCode {
    match shards.of(&key).write().insert(key, value) {
        Some(_) => StatusCode::OK,
        None => StatusCode::CREATED,
    }
}

async fn read(State(shards): State<Arc<Shards>>, Path(key): Path<String>) -> Result<Bytes, StatusCode> {
    shards.of(&key).read().get(&key).cloned().ok_or(StatusCode::NOT_FOUND)
}

/// Serves on `listen` until the process exits.
pub fn serve(listen: SocketAddr) -> std::io::Result<()> {
    let shards = Arc::new(Shards(std::array::from_fn(|_| RwLock::default())));
    let app = Router::new()
        .route("/v1/kv/{*key}", get(read).put(put))
        .route("/readyz", get(|| async { "ready" }))
        .with_state(shards);
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        let listener = TcpListener::bind(listen).await?.tap_io(|stream| {
            // `set_nodelay` fails only if the connection is already closed.
            let _ = stream.set_nodelay(true);
        });
        axum::serve(listener, app).await
    })
}
