//! Prints messages from a separate thread, so that a blocked standard error delays neither a keep-alive nor a kill.

use crate::output::print_stderr;
use parking_lot::Mutex;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

/// The maximum number of messages that wait for standard error. Further messages are dropped.
const MAX_QUEUED: usize = 1_024;

static PRINTER: Mutex<Option<(SyncSender<String>, JoinHandle<()>)>> = Mutex::new(None);

pub(crate) fn post(text: &str) {
    let mut printer = PRINTER.lock();
    let (queue, _) = printer.get_or_insert_with(|| {
        let (queue, texts) = sync_channel::<String>(MAX_QUEUED);
        (queue, std::thread::spawn(move || texts.iter().for_each(|text| print_stderr(&text))))
    });
    let _ = queue.try_send(format!("scatterctl: {text}"));
}

/// Waits until all messages are printed.
pub(crate) fn flush() {
    let Some((queue, thread)) = PRINTER.lock().take() else { return };
    drop(queue);
    let _ = thread.join();
}
