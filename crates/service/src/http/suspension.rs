//! Serves the connections of an adapter, and frees hyper's buffers while one of its long polls waits.
//!
//! The request's future lives outside hyper, so it survives hyper's connection. A new connection then reads a
//! placeholder request, and answers it with the finished response.

use super::connection::{DriveOutcome, drive_service, handle_request};
use super::socket::TrackedStream;
use super::{Adapter, Body, Handler, RequestBody, Responding};
use crate::trace::RequestScope;
use http::header::{CONNECTION, HeaderValue};
use http::{Method, Request, Response, Version};
use http_body::Body as _;
use hyper::body::Incoming;
use hyper::service::service_fn;
use parking_lot::Mutex;
use scatter_auth::Caller;
use std::future::{poll_fn, ready};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Poll, ready};

/// The request in progress.
struct Current {
    response: Responding<'static>,
    /// The placeholder, if the request may be suspended.
    placeholder: Option<Vec<u8>>,
}

struct AdapterHandler(Arc<dyn Adapter>);

impl Handler for AdapterHandler {
    fn handle(&self, request: Request<RequestBody>, caller: Caller) -> impl Future<Output = Response<Body>> + Send {
        self.0.handle(request, caller)
    }
}

type Driving = Pin<Box<dyn Future<Output = (DriveOutcome, TrackedStream)> + Send>>;

/// Serves requests until the connection is parked or closed. The box keeps this code out of each program's crate.
pub(super) fn drive(mut io: TrackedStream, adapter: Arc<dyn Adapter>) -> Driving {
    let context =
        Arc::new((AdapterHandler(adapter), Arc::clone(&io.admission), Arc::clone(&io.state), Arc::clone(&io.shared)));
    let state = Arc::clone(&io.state);
    let start = move |mut request: Request<Incoming>| {
        let (AdapterHandler(adapter), _, state, _) = &*context;
        state.is_flushed.store(false, Ordering::Relaxed);
        let placeholder = if adapter.is_long_poll(request.uri()) { detach(&mut request) } else { None };
        let context = Arc::clone(&context);
        let response = Box::pin(async move {
            let (handler, admission, state, shared) = &*context;
            RequestScope::new(&request).run(pin!(handle_request(handler, request, admission, state, shared))).await
        });
        Current { response, placeholder }
    };
    Box::pin(async move {
        let current = Arc::new(Mutex::new(None::<Current>));
        // Many clients connect or wake at once. If each frees its buffers after the reply, the next one reuses them.
        let mut parks_when_idle = state.is_unused();
        loop {
            let (slot, start) = (Arc::clone(&current), start.clone());
            let service = service_fn(move |request| {
                slot.lock().get_or_insert_with(|| start(request));
                let slot = Arc::clone(&slot);
                poll_fn(move |cx| {
                    let mut slot = slot.lock();
                    let response = ready!(slot.as_mut().map_or(Poll::Pending, |it| it.response.as_mut().poll(cx)));
                    *slot = None;
                    Poll::Ready(Ok::<_, !>(response))
                })
            });
            let suspends = || match &*current.lock() {
                Some(request) => request.placeholder.is_some() && state.is_flushed.load(Ordering::Relaxed),
                None => parks_when_idle && state.is_idle(),
            };
            let outcome;
            (outcome, io) = Box::pin(drive_service(io, service, suspends)).await;
            let (DriveOutcome::Parked, Some(Current { mut response, placeholder: Some(placeholder) })) =
                (&outcome, current.lock().take())
            else {
                return (outcome, io);
            };
            let finished = poll_fn(|cx| match response.as_mut().poll(cx) {
                Poll::Pending if io.has_disconnected(cx) => Poll::Ready(None),
                polled => polled.map(Some),
            });
            let Some(finished) = finished.await else { return (DriveOutcome::Closed, io) };
            *current.lock() = Some(Current { response: Box::pin(ready(finished)), placeholder: None });
            io.read_ahead = [&placeholder[..], &io.read_ahead].concat().into();
            parks_when_idle = true;
        }
    })
}

/// Copies a plain GET out of hyper's read buffer. Returns a request whose response has the same framing.
fn detach(request: &mut Request<Incoming>) -> Option<Vec<u8>> {
    if request.method() != Method::GET || request.version() != Version::HTTP_11 || !request.body().is_end_stream() {
        return None;
    }
    *request.uri_mut() = request.uri().to_string().parse().ok()?;
    let mut placeholder = b"GET / HTTP/1.1\r\n".to_vec();
    for (name, value) in request.headers_mut() {
        *value = HeaderValue::from_bytes(value.as_bytes()).ok()?;
        if name == CONNECTION {
            placeholder.extend([b"connection:", value.as_bytes(), b"\r\n"].concat());
        }
    }
    placeholder.extend(b"\r\n");
    Some(placeholder)
}
