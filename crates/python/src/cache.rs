//! A cache. As with a watch, waiting and taking are separate steps, so a wait that is interrupted loses no news.

use crate::call::{Call, lock};
use crate::errors::exception;
use crate::unforked::Unforked;
use futures::FutureExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use std::sync::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;

struct Open {
    cache: client::Cache,
    /// Its drop ends all waits.
    is_open: watch::Sender<()>,
}

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Cache(Unforked<(Mutex<Option<Open>>, Handle)>);

impl Cache {
    pub(crate) fn new(cache: client::Cache) -> Cache {
        let open = Open { cache, is_open: watch::Sender::default() };
        Cache(Unforked::new((Mutex::new(Some(open)), Handle::current())))
    }

    fn with<T>(&self, action: impl FnOnce(&mut Open) -> T) -> PyResult<T> {
        lock(&self.0.get()?.0).as_mut().map(action).ok_or_else(|| PyRuntimeError::new_err("the cache is closed"))
    }
}

#[pymethods]
impl Cache {
    fn get(&self, key: &[u8]) -> PyResult<Option<Vec<u8>>> {
        self.with(|open| Some(open.cache.get(key)?.value.into()))
    }

    fn copy<'py>(&self, python: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        // No lock is held while the interpreter allocates, because that can run any code.
        let (keys, copy) = (self.with(|open| open.cache.read(Clone::clone))?, PyDict::new(python));
        for (key, found) in keys {
            copy.set_item(PyBytes::new(python, &key), PyBytes::new(python, &found.value))?;
        }
        Ok(copy)
    }

    fn is_current(&self) -> PyResult<bool> {
        Ok(lock(&self.0.get()?.0).as_ref().is_some_and(|open| open.cache.is_current()))
    }

    /// Whether the keys have changed since the last call. `None` once it is closed.
    fn take_news(&self) -> PyResult<Option<bool>> {
        let news = lock(&self.0.get()?.0).as_mut().map(|open| open.cache.changed().now_or_never());
        news.map(|news| Ok(news.transpose().map_err(exception)?.is_some())).transpose()
    }

    /// The call ends when there may be news, or the cache is closed.
    fn ready(&self) -> PyResult<Call> {
        let (open, runtime) = self.0.get()?;
        let waits = lock(open).as_ref().map(|open| (open.cache.clone(), open.is_open.subscribe()));
        Ok(Call::start(runtime, async move {
            if let Some((mut cache, mut is_open)) = waits {
                tokio::select! {
                    _news = cache.changed() => {}
                    _closed = is_open.changed() => {}
                }
            }
            Ok(true)
        }))
    }

    fn close(&self) {
        self.0.get().into_iter().for_each(|(open, _)| *lock(open) = None);
    }
}
