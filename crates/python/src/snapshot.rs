//! A snapshot.

use crate::arguments::{ListArguments, ScanArguments, list_options, listing, scan_options, versioned};
use crate::call::Call;
use crate::errors::exception;
use crate::scan::Scan;
use crate::unforked::Unforked;
use pyo3::prelude::*;
use tokio::runtime::Handle;

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Snapshot(Unforked<(client::Snapshot, Handle)>);

impl Snapshot {
    pub(crate) fn new(snapshot: client::Snapshot) -> Snapshot {
        Snapshot(Unforked::new((snapshot, Handle::current())))
    }

    fn start<T, F>(&self, work: impl FnOnce(client::Snapshot) -> F) -> PyResult<Call>
    where
        F: Future<Output = PyResult<T>> + Send + 'static,
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let (snapshot, runtime) = self.0.get()?;
        Ok(Call::start(runtime, work(snapshot.clone())))
    }
}

#[pymethods]
impl Snapshot {
    fn cursor(&self) -> PyResult<String> {
        Ok(self.0.get()?.0.cursor().to_string())
    }

    fn get(&self, key: Vec<u8>) -> PyResult<Call> {
        self.start(async |snapshot| snapshot.get(key).await.map(versioned).map_err(exception))
    }

    fn list(&self, arguments: ListArguments) -> PyResult<Call> {
        self.start(async |snapshot| snapshot.list(list_options(arguments)).await.map(listing).map_err(exception))
    }

    fn scan(&self, arguments: ScanArguments) -> PyResult<Call> {
        self.start(async |snapshot| Ok(Scan::new(snapshot.scan(scan_options(arguments)))))
    }

    fn count(&self, prefix: Vec<u8>) -> PyResult<Call> {
        self.start(async |snapshot| snapshot.count(prefix).await.map_err(exception))
    }

    fn close(&self) -> PyResult<Call> {
        self.start(async |snapshot| {
            snapshot.close().await;
            Ok(())
        })
    }
}
