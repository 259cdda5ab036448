//! The thread for the handshakes of one port. On the thread of the consensus a flood of them would cost leases.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::future::Future;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// The most handshakes whose computing is lined up on the thread; further ones wait. None holds a seat while it waits for the other side, which costs
/// strangers nothing: the port's bound on connections and a time limit see to those.
const MOST_HANDSHAKES: usize = 16;

/// The most of them from one address, so that addresses take turns.
const MOST_OF_ONE_ADDRESS: usize = 2;

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The thread begins with the first handshake, and ends with this.
pub(crate) struct Handshakes {
    tasks: OnceLock<mpsc::UnboundedSender<Task>>,
    seats: Arc<Semaphore>,
    by_address: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
}

impl Default for Handshakes {
    fn default() -> Self {
        Self { tasks: OnceLock::new(), seats: Arc::new(Semaphore::new(MOST_HANDSHAKES)), by_address: Mutex::default() }
    }
}

impl Handshakes {
    /// Waits for the turn of somebody at this address to have its hello answered.
    pub(crate) async fn seat(&self, from: IpAddr) -> io::Result<[OwnedSemaphorePermit; 2]> {
        let own = self.seats_of(from).acquire_owned().await.map_err(io::Error::other)?;
        Ok([own, self.seats.clone().acquire_owned().await.map_err(io::Error::other)?])
    }

    fn seats_of(&self, from: IpAddr) -> Arc<Semaphore> {
        let mut by_address = self.by_address.lock();
        if let Some(seats) = by_address.get(&from).and_then(Weak::upgrade) {
            return seats;
        }
        // So it grows only with the connections that are open, which their ports bound.
        if by_address.len() == by_address.capacity() {
            by_address.retain(|_, seats| seats.strong_count() > 0);
        }
        let seats = Arc::new(Semaphore::new(MOST_OF_ONE_ADDRESS));
        by_address.insert(from, Arc::downgrade(&seats));
        seats
    }

    /// Lends a socket to the thread for `shake`. It is closed if the caller gives up.
    pub(crate) async fn run<T, F>(
        &self,
        socket: TcpStream,
        shake: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<(TcpStream, T)>
    where
        T: Send + 'static,
        F: Future<Output = io::Result<(TcpStream, T)>> + Send,
    {
        let socket = socket.into_std()?;
        let (mut tell, told) = oneshot::channel();
        let work = async move {
            let (socket, outcome) = shake(TcpStream::from_std(socket)?).await?;
            io::Result::Ok((socket.into_std()?, outcome))
        };
        let task = async move {
            tokio::select! {
                ended = work => drop(tell.send(ended)),
                () = tell.closed() => {}
            }
        };
        let is_gone = || io::Error::other("the thread for handshakes is gone");
        self.thread()?.send(Box::pin(task)).map_err(|_| is_gone())?;
        let (socket, outcome) = told.await.map_err(|_| is_gone())??;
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
        // Of two that begin at once, one thread ends again.
        Ok(self.tasks.get_or_init(|| tasks))
    }
}
