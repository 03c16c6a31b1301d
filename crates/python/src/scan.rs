//! A scan.

use crate::call::Call;
use crate::errors::exception;
use crate::unforked::Unforked;
use client::ScanItem;
use pyo3::prelude::*;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// A batch of a scan ends with the item that makes it this long.
const BATCH_ITEMS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Scan(Unforked<(Arc<Mutex<client::Scan>>, Handle)>);

impl Scan {
    pub(crate) fn new(scan: client::Scan) -> Scan {
        Scan(Unforked::new((Arc::new(scan.into()), Handle::current())))
    }
}

#[pymethods]
impl Scan {
    /// The call returns no items at the end.
    fn next_batch(&self) -> PyResult<Call> {
        let (scan, runtime) = self.0.get()?;
        let scan = scan.clone();
        Ok(Call::start(runtime, async move {
            let (mut scan, mut items, mut bytes) = (scan.lock().await, Vec::new(), 0);
            while items.len() < BATCH_ITEMS && bytes < BATCH_BYTES {
                let Some(ScanItem { key, value, version, .. }) = scan.next().await.map_err(exception)? else { break };
                bytes += value.len();
                items.push((Vec::from(key), Vec::from(value), version.0));
            }
            Ok(items)
        }))
    }
}
