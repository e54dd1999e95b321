//! `GET /metrics`: the server's statistics in the Prometheus text format.

mod from_engine;
mod from_info;
mod names;
mod page;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use holdfast_engine::Engine;
use tokio::sync::Mutex;

use crate::backend::AdminBackend;
use crate::http::{HttpError, HttpResult, respond};
use page::MetricsPage;

/// Time for which a page is reused. This limits the cost of frequent scrapes.
const MAX_PAGE_AGE: Duration = Duration::from_millis(500);
/// Maximum time that a request for the metrics waits for locks. This is shorter than Prometheus's default scrape
/// timeout of 10 s.
const COLLECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The cached response body of `GET /metrics`, and the time when it was generated.
#[derive(Default)]
pub struct MetricsCache(Arc<Mutex<Option<(Instant, Bytes)>>>);

impl MetricsCache {
    /// Responds with the metrics. Uses the cached text if it is recent enough.
    pub async fn serve(&self, engine: &Arc<Engine>, backend: &Arc<dyn AdminBackend>) -> HttpResult {
        let page = tokio::time::timeout(COLLECT_TIMEOUT, self.recent_page(engine, backend))
            .await
            .map_err(|_| {
                HttpError::unavailable("A slow command is blocking the statistics. See the server log.")
            })??;
        Ok(respond("text/plain; version=0.0.4; charset=utf-8", page))
    }

    async fn recent_page(&self, engine: &Arc<Engine>, backend: &Arc<dyn AdminBackend>) -> HttpResult<Bytes> {
        let mut cached = Arc::clone(&self.0).lock_owned().await;
        if let Some((created, page)) = &*cached
            && created.elapsed() < MAX_PAGE_AGE
        {
            return Ok(page.clone());
        }
        let (engine, backend) = (Arc::clone(engine), Arc::clone(backend));
        // Move the cache's lock guard into the job. If the HTTP request is cancelled, the cache stays locked until the
        // job finishes, so a second job cannot start.
        let job = holdfast_base_threads::blocking(move || {
            let mut page = MetricsPage::default();
            from_info::add(&mut page, &backend.info());
            from_engine::add(&mut page, &engine);
            let page = Bytes::from(page.finish());
            *cached = Some((Instant::now(), page.clone()));
            page
        });
        job.await
            .map_err(|error| HttpError::unavailable(format!("Cannot collect the metrics: {error}")))
    }
}
