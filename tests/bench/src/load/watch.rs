//! The watch fan-out workload: writers on a prefix with many watchers. Counts delivered events.
//!
//! The workload is closed-loop: a writer continues only when an earlier put has reached the watchers. This
//! measures the sustainable rate, not how large a backlog the server can build up.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use metastore_proto::etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;

use super::body::{KeySpace, Template};
use super::recorder::{Recorder, RunState};
use super::wire::{self, Value, fields};
use super::{LoadOptions, connect};
use crate::client::{BidiStream, CallError, Connection, frame};

const PREFIX: &str = "watch/";

/// One in this many events is decoded to sample the latency.
const LATENCY_SAMPLE_INTERVAL: u64 = 64;

/// State that the writers and the watchers of a run share.
struct FanOut {
    run_state: Arc<RunState>,
    epoch: Instant,
    watchers: u64,
    /// Watchers that the server has confirmed.
    created_watchers: AtomicUsize,
    all_created: Notify,
    /// Events received across all watchers.
    delivered_events: AtomicU64,
    /// One permit per put that may be sent. A permit is returned each time `delivered_events` grows by the number of watchers.
    window: Semaphore,
}

/// Opens the streams, waits until all watchers are created, and starts the writers.
pub async fn spawn(
    options: &LoadOptions,
    run_state: &Arc<RunState>,
    tasks: &mut JoinSet<Recorder>,
) -> Result<(), CallError> {
    let fan_out = Arc::new(FanOut {
        run_state: Arc::clone(run_state),
        epoch: Instant::now(),
        watchers: options.watchers as u64,
        created_watchers: AtomicUsize::new(0),
        all_created: Notify::new(),
        delivered_events: AtomicU64::new(0),
        window: Semaphore::new(options.clients),
    });
    let keys = KeySpace { prefix: PREFIX.to_owned(), count: options.keys.count };
    let create = frame(&WatchRequest {
        request_union: Some(watch_request::RequestUnion::CreateRequest(WatchCreateRequest {
            key: PREFIX.into(),
            range_end: keys.end().into(),
            ..Default::default()
        })),
    });
    let mut connections = connect(options, options.streams).await?;
    for index in 0..options.streams {
        let slot = index % connections.len();
        let mut stream =
            connections[slot].stream("etcdserverpb.Watch/Watch", create.clone()).await?;
        let stream_watchers = options.watchers / options.streams
            + usize::from(index < options.watchers % options.streams);
        for _ in 1..stream_watchers {
            stream.send(create.clone())?;
        }
        tasks.spawn(watch(stream, Arc::clone(&fan_out)));
    }
    tokio::select! {
        () = fan_out.all_created.notified() => {}
        () = run_state.wait_for_stop() => {}
    }
    // The writers only use the first endpoint, which is the leader.
    let mut writer_options = options.clone();
    writer_options.endpoints.truncate(1);
    let connections = connect(&writer_options, options.clients).await?;
    for client in 0..options.clients {
        let connection = connections[client % connections.len()].clone();
        let template = Template::put(&keys, options.value_bytes);
        tasks.spawn(write(connection, template, keys.clone(), Arc::clone(&fan_out)));
    }
    Ok(())
}

async fn write(
    mut connection: Connection,
    template: Template,
    keys: KeySpace,
    fan_out: Arc<FanOut>,
) -> Recorder {
    let mut recorder = Recorder::new(&fan_out.run_state);
    let method = connection.endpoint().method("etcdserverpb.KV/Put");
    let mut random = StdRng::from_os_rng();
    loop {
        tokio::select! {
            permit = fan_out.window.acquire() => {
                permit.expect("the window is never closed").forget();
            }
            () = fan_out.run_state.wait_for_stop() => return recorder,
        }
        let number = fan_out.run_state.next_key.fetch_add(1, Relaxed) % keys.count;
        let body = template.fill_with_timestamp(number, fan_out.now(), &mut random);
        if let Err(error) = connection.call(&method, body).await {
            recorder.record_failure(&error);
            return recorder;
        }
    }
}

async fn watch(mut stream: BidiStream, fan_out: Arc<FanOut>) -> Recorder {
    let mut recorder = Recorder::new(&fan_out.run_state);
    let mut total_events = 0;
    let stopped = fan_out.run_state.wait_for_stop();
    tokio::pin!(stopped);
    loop {
        let mut events = 0;
        let mut canceled = false;
        let mut created = 0;
        let receive = stream.receive(|message| {
            for (number, value) in fields(message) {
                match (number, value) {
                    (3, Value::Varint(_)) => created += 1, // WatchResponse.created
                    (4, Value::Varint(_)) => canceled = true,
                    (11, Value::Bytes(event)) => {
                        events += 1;
                        if (total_events + events) % LATENCY_SAMPLE_INTERVAL == 0 {
                            recorder.record_latency(fan_out.now().saturating_sub(sent_at(event)));
                        }
                    }
                    _ => {}
                }
            }
        });
        let received = tokio::select! {
            received = receive => received,
            () = &mut stopped => return recorder,
        };
        recorder.count(events);
        total_events += events;
        fan_out.record_delivery(events, created);
        let failure = match received {
            Ok(true) if !canceled => continue,
            Ok(true) => CallError::Unexpected("a watcher was cancelled".to_owned()),
            Ok(false) => CallError::Unexpected("the stream ended".to_owned()),
            Err(error) => error,
        };
        recorder.record_failure(&failure);
        // Stop the run, or the writers would wait forever for this stream's events.
        fan_out.run_state.stop();
        return recorder;
    }
}

impl FanOut {
    /// Nanoseconds since the start of the run.
    fn now(&self) -> u64 {
        u64::try_from(self.epoch.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    fn record_delivery(&self, events: u64, created: usize) {
        let before = self.delivered_events.fetch_add(events, Relaxed);
        let puts_delivered = (before + events) / self.watchers - before / self.watchers;
        self.window.add_permits(usize::try_from(puts_delivered).unwrap_or(0));
        let total_created = self.created_watchers.fetch_add(created, Relaxed) + created;
        if created > 0 && total_created as u64 >= self.watchers {
            self.all_created.notify_one();
        }
    }
}

/// The send time stored in the value of a put event.
fn sent_at(event: &[u8]) -> u64 {
    // Event.kv → KeyValue.value
    let value = wire::bytes_field(wire::bytes_field(event, 2), 5);
    value.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}
