//! Tells `dhtctl doctor` how this server's machine is.

use crate::Environment;
use crate::process::volume_space::VolumeSpace;
use rustix::process::{Resource, getrlimit};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};
use wire::routes::Routes;
use wire::v1;
use wire::v1::diagnosis_server::{Diagnosis, DiagnosisServer};

/// The file that is written to measure the disk.
const PROBE_FILE: &str = "fsync-probe";
const PROBE_BYTES: usize = 4096;
const PROBES: usize = 5;
/// An answer is repeated for so long, so that nobody can keep the disk busy with questions.
const VALID_FOR: Duration = Duration::from_secs(2);

/// Examines one server. Clones share the last answer.
#[derive(Clone)]
pub struct Examiner {
    program: &'static str,
    version: &'static str,
    data_dir: PathBuf,
    /// The data directory, and the folders in it that may be on other volumes.
    folders: Vec<PathBuf>,
    environment: Environment,
    routes: Routes,
    last: Arc<Mutex<Option<(Instant, v1::Examination)>>>,
}

impl Examiner {
    pub fn new(program: &'static str, version: &'static str, data_dir: &Path, environment: Environment) -> Examiner {
        let (data_dir, folders) = (data_dir.to_owned(), vec![data_dir.to_owned()]);
        Examiner { program, version, data_dir, folders, environment, routes: Routes::default(), last: Arc::default() }
    }

    /// Also measures the free space for these folders, and reports the fullest volume.
    #[must_use]
    pub fn with_folders(mut self, folders: impl IntoIterator<Item = PathBuf>) -> Examiner {
        self.folders.extend(folders);
        self
    }

    /// Also reports the detours in this table.
    #[must_use]
    pub fn with_routes(self, routes: Routes) -> Examiner {
        Examiner { routes, ..self }
    }

    /// The gRPC service.
    pub fn service(&self) -> DiagnosisServer<Examiner> {
        DiagnosisServer::new(self.clone())
    }

    fn examine(&self) -> v1::Examination {
        let (fsync_us, fsync_error) = match measure_fsync(&self.data_dir.join(PROBE_FILE)) {
            Ok(time) => (u32::try_from(time.as_micros()).unwrap_or(u32::MAX).max(1), String::new()),
            Err(error) => (0, error.to_string()),
        };
        let volumes = self.folders.iter().filter_map(|folder| VolumeSpace::of(folder).ok());
        let free_share = |volume: &VolumeSpace| (u128::from(volume.free_bytes) << 32) / u128::from(volume.disk_bytes);
        let fullest = volumes.filter(|volume| volume.disk_bytes > 0).min_by_key(free_share).unwrap_or_default();
        let certificate = self.environment.credentials.certificate();
        v1::Examination {
            program: self.program.to_owned(),
            version: self.version.to_owned(),
            data_dir: self.data_dir.display().to_string(),
            disk_free_bytes: fullest.free_bytes,
            disk_bytes: fullest.disk_bytes,
            fsync_us,
            fsync_error,
            open_files: std::fs::read_dir("/proc/self/fd").map_or(0, |files| files.count() as u64),
            open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
            certificate_issued_s: certificate.as_ref().map_or(0, tls::Certificate::renewed_s),
            certificate_expires_s: certificate.as_ref().map_or(0, |certificate| certificate.expires_s),
            detours: self.routes.relays().into_iter().map(|(target, relay)| v1::Detour { target, relay }).collect(),
            time_ms: 0,
        }
    }
}

#[tonic::async_trait]
impl Diagnosis for Examiner {
    async fn examine(&self, _: Request<v1::ExamineRequest>) -> Result<Response<v1::Examination>, Status> {
        let mut last = self.last.lock().await;
        let mut examination = match &*last {
            Some((at, examination)) if at.elapsed() < VALID_FOR => examination.clone(),
            _ => {
                let examiner = self.clone();
                let examining = tokio::task::spawn_blocking(move || Examiner::examine(&examiner));
                let examination = examining.await.map_err(|error| Status::internal(error.to_string()))?;
                last.insert((Instant::now(), examination)).1.clone()
            }
        };
        // As late as possible: the other side compares it with its own clock.
        examination.time_ms = self.environment.wall_clock_ms();
        Ok(Response::new(examination))
    }
}

/// The median time of a few small writes.
fn measure_fsync(path: &Path) -> std::io::Result<Duration> {
    let measured = (|| {
        let mut file = File::create(path)?;
        let mut times = [Duration::ZERO; PROBES];
        for time in &mut times {
            let began = Instant::now();
            file.write_all(&[0; PROBE_BYTES])?;
            file.sync_data()?;
            *time = began.elapsed();
        }
        times.sort_unstable();
        Ok(times[PROBES / 2])
    })();
    // If that fails, the next measurement replaces the file.
    let _remains = std::fs::remove_file(path);
    measured
}
