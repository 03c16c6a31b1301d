//! Objects below a prefix in a bucket of S3. The usual variables of AWS give the endpoint, the region and the credentials.

use super::objects::Objects;
use async_trait::async_trait;
use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::time::Duration;

const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
/// Without one of these variables, the library asks the cloud's metadata service for credentials.
const CREDENTIALS: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
const RETRIES_MAX: usize = 5;
const RETRY_TIME_MAX: Duration = Duration::from_secs(30);
const MESSAGE_CHARS_MAX: usize = 300;

pub(super) struct Bucket {
    store: AmazonS3,
    prefix: Path,
    /// Empty for Amazon's.
    pub(super) endpoint: String,
}

type Variables = BTreeMap<String, String>;

impl Bucket {
    pub(super) fn from_environment(bucket: &str, prefix: &str) -> Result<Bucket, String> {
        let text = |raw: std::ffi::OsString| raw.to_string_lossy().into_owned();
        let environment = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Bucket::new(bucket, prefix, environment)
    }

    fn new(bucket: &str, prefix: &str, environment: impl Iterator<Item = (String, String)>) -> Result<Bucket, String> {
        tls::share_provider();
        let variables = aws_variables(environment)?;
        let endpoint = ENDPOINTS.iter().find_map(|name| variables.get(*name));
        let is_outside_aws = endpoint.is_some_and(|url| !url.contains(".amazonaws.com"));
        let has_credentials = CREDENTIALS.iter().any(|name| variables.contains_key(*name));
        if is_outside_aws && !has_credentials {
            return Err("set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY for this endpoint".to_owned());
        }
        let is_plain_http = endpoint.is_some_and(|url| url.starts_with("http://"));
        // The caller sets a timeout for each request, by its size. The library's timeout would end a large upload on a slow line.
        let mut options = ClientOptions::new().with_timeout_disabled().with_allow_http(is_plain_http);
        for root in trusted_roots(&variables)? {
            options = options.with_root_certificate(root);
        }
        let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX, ..RetryConfig::default() };
        // Not every server has the call that deletes many objects, or takes its checksum.
        let mut builder =
            AmazonS3Builder::new().with_client_options(options).with_retry(retry).with_disable_bulk_delete(true);
        // A bucket with Object Lock refuses an upload without a checksum.
        let calculation = variables.get("AWS_REQUEST_CHECKSUM_CALCULATION");
        if !calculation.is_some_and(|when| when.eq_ignore_ascii_case("when_required")) {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        // The variables come last, because `with_client_options` would overwrite what they set.
        for (name, value) in &variables {
            if let Ok(key) = name.to_lowercase().parse::<AmazonS3ConfigKey>() {
                builder = builder.with_config(key, value);
            }
        }
        let unusable = |error| format!("the AWS_… variables can't be used: {}", cause(&error));
        let store = builder.with_bucket_name(bucket).build().map_err(unusable)?;
        let prefix = Path::parse(prefix).map_err(|_| "its prefix has an empty part, `.` or `..`; remove that")?;
        Ok(Bucket { store, prefix, endpoint: endpoint.cloned().unwrap_or_default() })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

/// The variables of AWS, without the line ends that files and secrets add. An empty one counts as unset.
fn aws_variables(environment: impl Iterator<Item = (String, String)>) -> Result<Variables, String> {
    let mut variables = Variables::new();
    for (name, value) in environment.filter(|(name, _)| name.starts_with("AWS_")) {
        let value = value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if !value.is_empty() {
            check(&name, value).map_err(|rule| format!("{name} {rule}; correct it"))?;
            variables.insert(name, value.to_owned());
        }
    }
    Ok(variables)
}

/// The library panics on a value that doesn't fit into a header or a URL. The error must not show a secret.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let has_only = |others: &str| value.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c));
    match name {
        _ if ENDPOINTS.contains(&name) || name == "AWS_ENDPOINT_URL_STS" => {
            let host = value.strip_prefix("https://").or(value.strip_prefix("http://"));
            let host = host.ok_or("must begin with https:// or http://")?;
            let is_valid = !host.starts_with('/') && has_only(":/.-_~[]") && reqwest::Url::parse(value).is_ok();
            if is_valid { Ok(()) } else { Err("must be a URL such as https://host:9000") }
        }
        "AWS_REGION" | "AWS_DEFAULT_REGION" if !has_only("-_.") => Err("must be a name such as eu-west-1"),
        "AWS_ACCESS_KEY_ID" | "AWS_SESSION_TOKEN" | "AWS_TOKEN" if !value.chars().all(|c| c.is_ascii_graphic()) => {
            Err("must be one word in ASCII")
        }
        "AWS_SECRET_ACCESS_KEY" | "AWS_SSE_KMS_KEY_ID" if value.chars().any(char::is_control) => {
            Err("must be one line")
        }
        _ => Ok(()),
    }
}

/// The public certificate authorities, and those of `AWS_CA_BUNDLE`. The public ones are built in, because the container image has none.
fn trusted_roots(variables: &Variables) -> Result<Vec<Certificate>, String> {
    let public = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().filter_map(|root| Certificate::from_der(root).ok());
    let Some(path) = variables.get("AWS_CA_BUNDLE") else { return Ok(public.collect()) };
    let unusable = |why: String| format!("AWS_CA_BUNDLE names {path}, {why}; name a PEM file with certificates");
    let pem = std::fs::read(path).map_err(|error| unusable(format!("which can't be read: {error}")))?;
    let without_bom = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem);
    match Certificate::from_pem_bundle(without_bom) {
        Ok(private) if !private.is_empty() => Ok(public.chain(private).collect()),
        _ => Err(unusable("which has no certificate".to_owned())),
    }
}

/// One line about an error. The library's own messages repeat their causes, and may have a page of XML.
fn cause(error: &object_store::Error) -> String {
    let text = error.to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        let (content, _) = rest.split_once(&format!("</{name}>"))?;
        Some(content.replace("&quot;", "\"").replace("&#34;", "\"").replace("&#39;", "'").replace("&apos;", "'"))
    };
    let cause = match (element("Code"), element("Message")) {
        (Some(code), Some(message)) => format!("the bucket answers {code}: {}", message.trim_end_matches('.')),
        (Some(code), None) => format!("the bucket answers {code}"),
        (None, _) => {
            let mut innermost: &dyn Error = error;
            while let Some(source) = innermost.source() {
                innermost = source;
            }
            innermost.to_string()
        }
    };
    let line = cause.split_whitespace().collect::<Vec<_>>().join(" ");
    let advice = if line.contains("UnknownIssuer") { "; name the bucket's authority in AWS_CA_BUNDLE" } else { "" };
    format!("{line:.MESSAGE_CHARS_MAX$}{advice}")
}

#[async_trait]
impl Objects for Bucket {
    async fn list(&self) -> Result<BTreeMap<String, u64>, String> {
        let listed = self.store.list_with_delimiter(Some(&self.prefix)).await.map_err(|error| cause(&error))?;
        let mut sizes = BTreeMap::new();
        // Some tools mark a folder by an empty object `PREFIX/`. The library drops the slash.
        for object in listed.objects.iter().filter(|object| object.location != self.prefix) {
            if let Some(name) = object.location.filename() {
                sizes.insert(name.to_owned(), object.size);
            }
        }
        Ok(sizes)
    }

    async fn read(&self, name: &str, range: Range<u64>) -> Result<Option<Vec<u8>>, String> {
        match self.store.get_range(&self.path(name), range).await {
            Ok(bytes) => Ok(Some(bytes.into())),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(cause(&error)),
        }
    }

    async fn write(&self, name: &str, bytes: Bytes) -> Result<(), String> {
        self.store.put(&self.path(name), bytes.into()).await.map_err(|error| cause(&error))?;
        Ok(())
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        match self.store.delete(&self.path(name)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(cause(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn bucket(endpoint: &str, more: &[(&str, &str)]) -> Result<Bucket, String> {
        let usual = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret"), ("AWS_ENDPOINT_URL", endpoint)];
        Bucket::new("b", "p", usual.iter().chain(more).map(|(name, value)| ((*name).to_owned(), (*value).to_owned())))
    }

    async fn server() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        (listener, url)
    }

    /// Answers one upload of `END` with a refusal. Returns the request, and the error of the upload.
    async fn refused_upload(listener: TcpListener, bucket: &Bucket) -> (String, String) {
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"END") {
                assert!(stream.read_buf(&mut request).await.unwrap() > 0);
            }
            let body = "<Error><Code>AccessDenied</Code><Message>No such\n policy.</Message></Error>";
            let answer = format!("HTTP/1.1 403 Forbidden\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(answer.as_bytes()).await.unwrap();
            String::from_utf8(request).unwrap()
        };
        let (request, written) = tokio::join!(serve, bucket.write("a.pack", "END".into()));
        (request, written.unwrap_err())
    }

    /// Guards against an upload that Object Lock refuses, and against a panic on the line end of a secret.
    #[tokio::test]
    async fn an_upload_has_a_checksum_and_its_error_quotes_the_bucket() {
        let (listener, url) = server().await;
        let bucket = bucket(&format!("{url}\r\n"), &[("AWS_ACCESS_KEY_ID", "id\n"), ("AWS_REGION", "north-1\r")]);
        let (request, error) = refused_upload(listener, &bucket.unwrap()).await;
        assert!(request.contains("x-amz-checksum-sha256:") && request.contains("/north-1/"), "{request}");
        assert_eq!(error, "the bucket answers AccessDenied: No such policy");
    }

    /// Answers one request without a body. Returns its first line.
    async fn answer(listener: TcpListener, body: &str) -> String {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.windows(4).any(|end| end == b"\r\n\r\n") {
            assert!(stream.read_buf(&mut request).await.unwrap() > 0);
        }
        let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(answer.as_bytes()).await.unwrap();
        String::from_utf8(request).unwrap().lines().next().unwrap().to_owned()
    }

    #[tokio::test]
    async fn a_delete_is_a_plain_request() {
        let (listener, url) = server().await;
        let bucket = bucket(&url, &[]).unwrap();
        let (request, deleted) = tokio::join!(answer(listener, ""), bucket.delete("a.pack"));
        assert_eq!((request.as_str(), deleted), ("DELETE /b/p/a.pack HTTP/1.1", Ok(())));
    }

    #[tokio::test]
    async fn the_marker_of_a_folder_is_no_object() {
        let (listener, url) = server().await;
        let bucket = bucket(&url, &[]).unwrap();
        let row = |key| {
            format!(
                "<Contents><Key>{key}</Key><Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            )
        };
        let body = format!("<ListBucketResult>{}{}</ListBucketResult>", row("p/"), row("p/a.pack"));
        let (_, listed) = tokio::join!(answer(listener, &body), bucket.list());
        assert_eq!(listed.unwrap(), [("a.pack".to_owned(), 0)].into());
    }

    /// Guards against options of ours that replace those of the environment.
    #[tokio::test]
    async fn requests_go_through_the_proxy() {
        let (proxy, proxy_url) = server().await;
        let (_unused, url) = server().await;
        let more = [("AWS_PROXY_URL", &proxy_url[..]), ("AWS_REQUEST_CHECKSUM_CALCULATION", "WHEN_REQUIRED")];
        let (request, _) = refused_upload(proxy, &bucket(&url, &more).unwrap()).await;
        assert!(request.starts_with(&format!("PUT {url}/b/p/a.pack ")) && !request.contains("checksum"), "{request}");
    }

    #[test]
    fn a_variable_that_cannot_be_used_is_named() {
        for (name, value) in [
            ("AWS_ACCESS_KEY_ID", "two\nlines"),
            ("AWS_SESSION_TOKEN", "grüße"),
            ("AWS_REGION", "eu west"),
            ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
            ("AWS_ENDPOINT_URL", "http://"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:port"),
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:1/a b"),
            ("AWS_CA_BUNDLE", "/no/such/file"),
            ("AWS_CA_BUNDLE", "/dev/null"),
        ] {
            let error = bucket("http://127.0.0.1:1", &[(name, value)]).err();
            assert!(error.is_some_and(|error| error.starts_with(name)), "{name}={value}");
        }
    }
}
