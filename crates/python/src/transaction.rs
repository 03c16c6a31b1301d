//! The attempts at a transaction, and one run of its function. Python calls the function; the crate `client` decides all else.

use crate::arguments::{Item, LifetimeArgument, ListArguments, item, list_options};
use crate::call::Call;
use crate::errors::exception;
use crate::fences::{FenceArgument, Fences};
use crate::unforked::Unforked;
use bytes::Bytes;
use client::{Client, Tx};
use pyo3::prelude::*;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use types::LeaseId;

/// One run of the function. Its end gives the next one.
#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Run(Unforked<Running>);

#[derive(Clone)]
struct Running {
    attempts: Arc<Mutex<client::Attempts>>,
    client: Client,
    tx: Tx,
    runtime: Handle,
}

impl Run {
    pub(crate) fn first(client: &Client) -> Run {
        let attempts = client::Attempts::new(client);
        Run(Unforked::new(Running {
            tx: attempts.begin(),
            attempts: Arc::new(attempts.into()),
            client: client.clone(),
            runtime: Handle::current(),
        }))
    }

    fn tx(&self) -> PyResult<&Tx> {
        Ok(&self.0.get()?.tx)
    }
}

#[pymethods]
impl Run {
    fn get_many(&self, keys: Vec<Vec<u8>>) -> PyResult<Call> {
        let (Running { tx, runtime, .. }, keys) =
            (self.0.get()?.clone(), Vec::from_iter(keys.into_iter().map(Bytes::from)));
        Ok(Call::start(&runtime, async move {
            let values = tx.get_many(&keys).await.map_err(exception)?;
            Ok(Vec::from_iter(values.into_iter().map(|value| value.map(Vec::from))))
        }))
    }

    fn list(&self, arguments: ListArguments) -> PyResult<Call> {
        let Running { tx, runtime, .. } = self.0.get()?.clone();
        Ok(Call::start(&runtime, async move {
            Ok(tx.list(list_options(arguments)).await.map_err(exception)?.into_iter().map(item).collect::<Vec<Item>>())
        }))
    }

    fn put(&self, key: Vec<u8>, value: Vec<u8>, lifetime: LifetimeArgument) -> PyResult<()> {
        let written = match lifetime {
            (Some(ttl_ms), _) => self.tx()?.put_with_ttl(key, value, Duration::from_millis(ttl_ms)),
            (None, Some(lease)) => self.tx()?.put_with_lease(key, value, LeaseId(lease)),
            (None, None) => self.tx()?.put(key, value),
        };
        written.map_err(exception)
    }

    fn delete(&self, key: Vec<u8>) -> PyResult<()> {
        self.tx()?.delete(key).map_err(exception)
    }

    fn increment(&self, key: Vec<u8>, by: i64) -> PyResult<()> {
        self.tx()?.increment(key, by).map_err(exception)
    }

    /// Makes the writes, unless the function `has_failed`. The call returns the next run if the function has to run again.
    fn end(&self, has_failed: bool, fenced_by: FenceArgument) -> PyResult<Call> {
        let Running { attempts: shared, client, tx, runtime } = self.0.get()?.clone();
        let fences = Fences::new(fenced_by)?;
        fences.of_write(&client)?.map_or(Ok(()), |fence| tx.fence(fence)).map_err(exception)?;
        Ok(Call::start(&runtime, async move {
            let mut attempts = shared.lock().await;
            let is_final = if has_failed { attempts.validate(&tx).await } else { attempts.commit(&tx).await };
            drop(fences);
            let next =
                || Running { attempts: shared.clone(), client, tx: attempts.begin(), runtime: Handle::current() };
            Ok((!is_final.map_err(exception)?).then(|| Run(Unforked::new(next()))))
        }))
    }
}
