//! Parses the name of a target. Nearly any text is a valid path, so without these checks a mistyped bucket would become a directory.

use std::path::Path;

const ADVICE: &str = "write it as s3://BUCKET/PREFIX, or name a directory";
/// The URL schemes by which other programs name remote storage.
const SCHEMES: &[&str] =
    &["s3", "s3a", "s3n", "gs", "gcs", "az", "azure", "b2", "r2", "file", "ftp", "sftp", "http", "https"];

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Place<'a> {
    Bucket { bucket: &'a str, prefix: &'a str },
    Directory,
}

/// # Errors
/// A message that says what is wrong, and what to do.
pub(super) fn parse(path: &Path) -> Result<Place<'_>, String> {
    let text = path.to_str().ok_or("its name is not UTF-8; choose another one")?;
    if let Some(rest) = text.strip_prefix("s3://") {
        return bucket(rest);
    }
    if text.contains("://") || text.is_empty() {
        return Err(ADVICE.to_owned());
    }
    if path.is_dir() {
        return Ok(Place::Directory);
    }
    check_characters(text)?;
    if looks_remote(text) {
        return Err(format!("{ADVICE}; if you do mean one, write ./{text}"));
    }
    if text.starts_with(['~', '$', '"', '\'']) {
        return Err("a shell has not expanded this name; write the whole path".to_owned());
    }
    Ok(Place::Directory)
}

fn check_characters(text: &str) -> Result<(), String> {
    if text.trim() != text || text.chars().any(|c| c.is_control() || c == '\u{feff}') {
        return Err("its name has a line end, or a space at one end; remove that".to_owned());
    }
    Ok(())
}

/// `s3:/bucket`, `s3//bucket`, `remote:/path` or `user@host:path`.
fn looks_remote(text: &str) -> bool {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let is_scheme = |word: &str| SCHEMES.contains(&word.to_lowercase().as_str());
    match first.split_once([':', ';']) {
        Some((before, after)) => is_scheme(before) || before.contains('@') || after.is_empty(),
        None => is_scheme(first) && rest.starts_with('/'),
    }
}

fn bucket(text: &str) -> Result<Place<'_>, String> {
    check_characters(text)?;
    let (bucket, prefix) = text.split_once('/').unwrap_or((text, ""));
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
    if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed) {
        let rule =
            "a bucket's name has only letters, digits, dots and dashes, and a server belongs in AWS_ENDPOINT_URL";
        return Err(format!("{rule}; write it as s3://BUCKET/PREFIX"));
    }
    Ok(Place::Bucket { bucket, prefix: prefix.trim_end_matches('/') })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a backup on the local disk that was meant for a bucket.
    #[test]
    fn a_mistyped_target_is_refused() {
        let buckets = ["s3:/b/p", "s3:b", "s3//b/p", "S3://b/p", "s3;//b", " s3://b", "s3://", "s3:///b", "s3://../p"];
        let directories = ["", "~/backup", "$TARGET", "/backup\n", "\"/backup\""];
        let more =
            ["s3://my bucket/p", "s3://host:9000/b", "s3://b/p\r", "s3://b?x", "gs://b", "minio:/b", "ann@host:b"];
        for text in buckets.into_iter().chain(more).chain(directories) {
            assert!(parse(Path::new(text)).is_err(), "{text:?}");
        }
        for text in ["backup", "s3/backup", "./s3:b", "/srv/s3:/b", "my backups/2026-03-01T14:02", "at-14:02"] {
            assert_eq!(parse(Path::new(text)), Ok(Place::Directory), "{text}");
        }
        assert_eq!(parse(Path::new("s3://b.1/a/p/")), Ok(Place::Bucket { bucket: "b.1", prefix: "a/p" }));
    }
}
