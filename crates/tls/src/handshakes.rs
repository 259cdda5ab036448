//! Runs a port's TLS handshakes on a dedicated thread. On the consensus thread, a flood of handshakes could make leader
//! leases expire.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// The maximum number of handshakes that can be in their CPU-intensive step at once. Each holds one semaphore permit.
///
/// A handshake holds no permit while it waits for the peer, because an attacker could then occupy all permits just by
/// not replying. The connection limit and the handshake timeout bound such stalled handshakes.
const MAX_HANDSHAKES: usize = 16;

/// The maximum number of handshake permits per IP address, so that one address cannot starve the others.
const MAX_HANDSHAKES_PER_ADDRESS: usize = 2;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A handle to the handshake thread. The thread starts on first use and exits when the handle is dropped.
pub(crate) struct Handshakes {
    tasks: OnceLock<mpsc::UnboundedSender<Task>>,
    permits: Arc<Semaphore>,
    by_address: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Handshakes {
    fn default() -> Self {
        Self { tasks: OnceLock::new(), permits: Arc::new(Semaphore::new(MAX_HANDSHAKES)), by_address: Mutex::default() }
    }
}

impl Handshakes {
    /// Acquires the per-address and global permits needed to answer a ClientHello.
    pub(crate) async fn acquire(&self, from: IpAddr) -> io::Result<[OwnedSemaphorePermit; 2]> {
        let own = self.permits_for(from).acquire_owned().await.map_err(io::Error::other)?;
        Ok([own, self.permits.clone().acquire_owned().await.map_err(io::Error::other)?])
    }

    fn permits_for(&self, from: IpAddr) -> Arc<Semaphore> {
        let mut by_address = self.by_address.lock();
        if let Some(permits) = by_address.get(&from).and_then(Weak::upgrade) {
            return permits;
        }
        // Prune unused entries before the map grows, so that the map's size is bounded by the number of open
        // connections.
        if by_address.len() == by_address.capacity() {
            by_address.retain(|_, permits| permits.strong_count() > 0);
        }
        let permits = Arc::new(Semaphore::new(MAX_HANDSHAKES_PER_ADDRESS));
        by_address.insert(from, Arc::downgrade(&permits));
        permits
    }

    /// Runs `handshake` on the handshake thread, and returns the socket with the result. Dropping the future closes the
    /// socket.
    pub(crate) async fn run<T, F>(
        &self,
        socket: TcpStream,
        handshake: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<(TcpStream, T)>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<(TcpStream, T)>> + Send,
    {
        let socket = socket.into_std()?;
        let (mut sender, receiver) = oneshot::channel();
        let work = async move {
            let (socket, outcome) = handshake(TcpStream::from_std(socket)?).await?;
            io::Result::Ok((socket.into_std()?, outcome))
        };
        let task = async move {
            tokio::select! {
                ended = work => drop(sender.send(ended)),
                () = sender.closed() => {}
            }
        };
        let is_gone = || io::Error::other("the handshake thread has exited");
        self.thread()?.send(Box::pin(task)).map_err(|_| is_gone())?;
        let (socket, outcome) = receiver.await.map_err(|_| is_gone())??;
        Ok((TcpStream::from_std(socket)?, outcome))
    }

    fn thread(&self) -> io::Result<&mpsc::UnboundedSender<Task>> {
        if let Some(tasks) = self.tasks.get() {
            return Ok(tasks);
        }
        let (tasks, mut received) = mpsc::unbounded_channel::<Task>();
        let (ready, started) = std::sync::mpsc::channel();
        std::thread::Builder::new().name("handshakes".to_owned()).spawn(move || {
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(ready.send(Err(error))),
            };
            drop(ready.send(Ok(())));
            runtime.block_on(async {
                while let Some(task) = received.recv().await {
                    tokio::spawn(task);
                }
            });
        })?;
        started.recv().map_err(io::Error::other)??;
        // If two callers race to start the thread, the unused sender is dropped and its thread exits.
        Ok(self.tasks.get_or_init(|| tasks))
    }
}
